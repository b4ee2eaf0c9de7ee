// The client of Alluvium's HTTP API, for Node and browsers.
export { Client } from "./client.js";
export { AlluviumError } from "./connection.js";
