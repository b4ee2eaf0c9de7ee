//! Carries notices in a response header, for results whose format has no place for them.

use std::sync::Arc;

use axum::http::{HeaderMap, HeaderValue};
use parking_lot::Mutex;
use serde_json::json;

/// The header. Its value is a JSON array of strings, written in printable ASCII.
const HEADER: &str = "alluvium-notices";

/// The most bytes of notices in the header. Proxies and gRPC libraries commonly allow 8 KiB for all
/// headers together.
const BYTES_MAX: usize = 3 << 10;

/// The notices of a call whose handler cannot set response headers. The dispatcher attaches this to
/// the request, and turns it into the header once the handler has returned.
#[derive(Clone, Debug, Default)]
pub(crate) struct CallNotices(Arc<Mutex<Vec<String>>>);

impl CallNotices {
    /// Returns the notices that are attached to `request`.
    pub fn of<T>(request: &tonic::Request<T>) -> CallNotices {
        request.extensions().get().cloned().unwrap_or_default()
    }

    /// Adds those of `notices` that are new.
    pub fn add(&self, notices: Vec<String>) {
        let mut all = self.0.lock();
        for notice in notices {
            if !all.contains(&notice) {
                all.push(notice);
            }
        }
    }

    /// Returns the response headers for the notices so far.
    pub fn headers(&self) -> HeaderMap {
        headers(&self.0.lock())
    }
}

/// Returns the response headers that carry `notices`: none if there are no notices.
pub(crate) fn headers(notices: &[String]) -> HeaderMap {
    let mut headers = HeaderMap::new();
    if notices.is_empty() {
        return headers;
    }
    let mut byte_count = 0;
    let fitting = notices.iter().map(|notice| ascii_json(notice)).take_while(|text| {
        byte_count += text.len() + 1;
        byte_count <= BYTES_MAX
    });
    let mut texts: Vec<String> = fitting.collect();
    if texts.len() < notices.len() {
        let count = notices.len() - texts.len();
        texts.push(ascii_json(&format!(
            "{count} more do not fit in this header; run the statement with alluvium sql"
        )));
    }
    let value = HeaderValue::try_from(format!("[{}]", texts.join(",")));
    headers.insert(HEADER, value.expect("the value is printable ASCII"));
    headers
}

/// Returns `text` as a JSON string in printable ASCII.
fn ascii_json(text: &str) -> String {
    let mut ascii = String::new();
    for unit in json!(text).to_string().encode_utf16() {
        match u8::try_from(unit) {
            Ok(byte @ b' '..=b'~') => ascii.push(char::from(byte)),
            Ok(_) | Err(_) => ascii.push_str(&format!("\\u{unit:04x}")),
        }
    }
    ascii
}

#[cfg(test)]
mod tests {
    use super::*;

    fn decoded(headers: &HeaderMap) -> Vec<String> {
        serde_json::from_str(headers[HEADER].to_str().unwrap()).unwrap()
    }

    #[test]
    fn any_text_survives_the_header() {
        assert!(headers(&[]).is_empty());
        let notices = ["view \"größe\", 🌊".to_owned(), "a\r\nb: c\0\u{7f}\\".to_owned()];
        assert_eq!(decoded(&headers(&notices)), notices);
    }

    #[test]
    fn notices_that_do_not_fit_are_counted() {
        let found = decoded(&headers(&vec!["x".repeat(1_000); 10]));
        assert_eq!(found.len(), 4);
        assert!(found[3].starts_with("7 more"), "{}", found[3]);
    }

    #[test]
    fn a_call_reports_each_notice_once() {
        let (notices, mut request) = (CallNotices::default(), tonic::Request::new(()));
        request.extensions_mut().insert(notices.clone());
        CallNotices::of(&request).add(vec!["a".into()]);
        CallNotices::of(&request).add(vec!["a".into(), "b".into()]);
        assert_eq!(decoded(&notices.headers()), ["a", "b"]);
    }
}
