// The client of Alluvium's HTTP API, for Node and browsers.

export { Client } from "./client.js";
export type { Column, QueryOptions, Result, Statement } from "./client.js";
export { AlluviumError } from "./connection.js";
export type { ClientOptions } from "./connection.js";
export type { Row, Scalar, Value } from "./json.js";
export type { LiveOptions, LiveResult } from "./live.js";
export type { Ack, Producer, ProducerOptions } from "./producer.js";
export type { Change, Changes, SubscribeOptions } from "./subscription.js";
