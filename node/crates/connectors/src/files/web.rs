//! Adapts web servers to `object_store`, which needs `HEAD` and a `Content-Length`.

use async_trait::async_trait;
use bytes::Bytes;
use hyper::header::{CONTENT_LENGTH, ETAG, HeaderValue};
use hyper::{Method, StatusCode};
use object_store::ClientOptions;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpRequest, HttpResponse, HttpService,
};

use super::GuardedClient;

/// A client for files on web servers. It reports an unknown length as 0.
#[derive(Clone, Debug)]
pub(super) struct WebClient(pub(super) GuardedClient);

#[async_trait]
impl HttpService for WebClient {
    async fn call(&self, mut request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let mut response = self.0.call(request.clone()).await?;

        // A signature may cover only `GET`, and a server need not route any other method.
        if request.method() == Method::HEAD && !response.status().is_success() {
            *request.method_mut() = Method::GET;
            response = self.0.call(request).await?.map(|_| Bytes::new().into());
        }

        // Without a tag, a broken download fails instead of resuming within the wrong length.
        if response.status().is_success() && !response.headers().contains_key(CONTENT_LENGTH) {
            response.headers_mut().insert(CONTENT_LENGTH, HeaderValue::from(0));
            if response.status() != StatusCode::PARTIAL_CONTENT {
                response.headers_mut().remove(ETAG);
            }
        }
        Ok(response)
    }
}

impl HttpConnector for WebClient {
    fn connect(&self, _: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(self.clone()))
    }
}
