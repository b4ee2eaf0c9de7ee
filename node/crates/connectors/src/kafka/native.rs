//! The calls of librdkafka for which `rdkafka` has no usable wrapper.
//!
//! In `rdkafka` 0.40, every accessor of a header unwraps its name as UTF-8, so catching the panic
//! would still lose the header. Neither its metadata nor its admin client has the id of a topic,
//! and a Metadata request of our own would need a second client with TLS and SASL.

use std::ffi::{CStr, CString};
use std::ptr::{null, null_mut};

use bytes::Bytes;
use rdkafka::ClientContext;
use rdkafka::bindings as sys;
use rdkafka::client::Client;
use rdkafka::error::{KafkaError, KafkaResult};
use rdkafka::message::BorrowedMessage;
use rdkafka::types::RDKafkaAdminOp::RD_KAFKA_ADMIN_OP_DESCRIBETOPICS as DESCRIBE_TOPICS;
use rdkafka::types::RDKafkaRespErr::{
    RD_KAFKA_RESP_ERR__TIMED_OUT as TIMED_OUT, RD_KAFKA_RESP_ERR_NO_ERROR as NO_ERROR,
};

use super::client::REQUEST_TIMEOUT;

/// Returns a message's headers. Bytes of a name that are not UTF-8 are replaced, as in Java.
#[allow(unsafe_code, reason = "the wrapper panics on a name that is not UTF-8")]
pub(super) fn headers(message: &BorrowedMessage<'_>) -> Vec<(String, Option<Bytes>)> {
    let mut found = Vec::new();
    let mut headers = null_mut();
    let mut name = null();
    let mut value = null();
    let mut size = 0;
    // SAFETY: The message owns the headers and outlives the block. After a successful call, the
    // name ends with a zero, and the value is null or has `size` bytes.
    unsafe {
        if sys::rd_kafka_message_headers(message.ptr(), &mut headers) != NO_ERROR {
            return found;
        }
        while sys::rd_kafka_header_get_all(headers, found.len(), &mut name, &mut value, &mut size)
            == NO_ERROR
        {
            let bytes = (!value.is_null()).then(|| std::slice::from_raw_parts(value.cast(), size));
            let name = CStr::from_ptr(name).to_string_lossy().into_owned();
            found.push((name, bytes.map(Bytes::copy_from_slice)));
        }
    }
    found
}

/// Returns the two halves of a topic's id, which are 0 if it has none. The controller is asked if
/// `broker` is negative.
#[allow(unsafe_code, reason = "no dependency wraps DescribeTopics")]
pub(super) fn topic_id(
    client: &Client<impl ClientContext>,
    broker: i32,
    topic: &str,
) -> KafkaResult<[i64; 2]> {
    let topic = CString::new(topic)?;
    let client = client.native_ptr();
    let timeout = REQUEST_TIMEOUT.as_millis() as i32;
    // SAFETY: The client outlives the block. The request copies its arguments and counts its
    // reference to the queue. The event owns the result, and is destroyed after the last read.
    unsafe {
        let queue = sys::rd_kafka_queue_new(client);
        let topics = sys::rd_kafka_TopicCollection_of_topic_names(&mut topic.as_ptr(), 1);
        let options = sys::rd_kafka_AdminOptions_new(client, DESCRIBE_TOPICS);
        sys::rd_kafka_AdminOptions_set_request_timeout(options, timeout, null_mut(), 0);
        if 0 <= broker {
            sys::rd_kafka_AdminOptions_set_broker(options, broker, null_mut(), 0);
        }
        sys::rd_kafka_DescribeTopics(client, topics, options, queue);
        let event = sys::rd_kafka_queue_poll(queue, 2 * timeout);

        let error = if event.is_null() { TIMED_OUT } else { sys::rd_kafka_event_error(event) };
        let mut halves = [0; 2];
        if error == NO_ERROR {
            let mut count = 0;
            let result = sys::rd_kafka_event_DescribeTopics_result(event);
            let described = sys::rd_kafka_DescribeTopics_result_topics(result, &mut count);
            if count == 1 && sys::rd_kafka_TopicDescription_error(*described).is_null() {
                let id = sys::rd_kafka_TopicDescription_topic_id(*described);
                halves[0] = sys::rd_kafka_Uuid_most_significant_bits(id);
                halves[1] = sys::rd_kafka_Uuid_least_significant_bits(id);
            }
        }

        sys::rd_kafka_event_destroy(event);
        sys::rd_kafka_AdminOptions_destroy(options);
        sys::rd_kafka_TopicCollection_destroy(topics);
        sys::rd_kafka_queue_destroy(queue);
        if error == NO_ERROR { Ok(halves) } else { Err(KafkaError::MetadataFetch(error.into())) }
    }
}
