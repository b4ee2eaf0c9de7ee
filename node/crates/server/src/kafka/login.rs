//! Authentication by SASL: PLAIN, SCRAM-SHA-256, SCRAM-SHA-512, or OAUTHBEARER with a token.

use std::sync::Arc;

use alluvium_base::clock;
use alluvium_core::meta::access::caller::Caller;
use alluvium_service::auth::scram::{self, Exchange};
use alluvium_service::auth::{AuthError, Authenticator, Origin};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use bytes::Bytes;

/// The mechanisms. Only the first works without users, because SCRAM proves a password both ways.
const MECHANISMS: [&str; 4] = ["PLAIN", scram::MECHANISM, "SCRAM-SHA-512", "OAUTHBEARER"];

/// The progress of a client towards an identity.
pub(super) struct Login {
    guard: Arc<Authenticator>,
    origin: Origin,
    step: Step,
    /// The client's identity. A certificate gives one, which SASL may replace.
    pub caller: Option<Caller>,
}

/// The token that is expected next.
enum Step {
    None,
    Plain,
    Bearer,
    ScramFirst(ScramEnd),
    ScramFinal(String, Box<Exchange>, ScramEnd),
}

/// The last step of SCRAM, which is the only one that depends on the hash function.
type ScramEnd = fn(Exchange, &str) -> Option<String>;

impl Login {
    pub fn new(guard: Arc<Authenticator>, origin: Origin) -> Login {
        let caller = match guard.is_required() {
            true => origin.certificate.as_deref().and_then(|name| guard.user(name)),
            false => Some(Caller::Unrestricted),
        };
        Login { guard, origin, step: Step::None, caller }
    }

    pub fn mechanisms(&self) -> &'static [&'static str] {
        if self.guard.is_required() { &MECHANISMS } else { &MECHANISMS[..1] }
    }

    /// Starts an exchange. Returns false if the mechanism is not offered.
    pub fn begin(&mut self, mechanism: &str) -> bool {
        let steps = self.mechanisms().iter().zip([
            Step::Plain,
            Step::ScramFirst(Exchange::end),
            Step::ScramFirst(Exchange::end_sha512),
            Step::Bearer,
        ]);
        let step = { steps }.find(|(name, _)| **name == mechanism);
        self.step = step.map_or(Step::None, |(_, step)| step);
        self.expects_token()
    }

    pub fn expects_token(&self) -> bool {
        !matches!(self.step, Step::None)
    }

    /// Takes a token of the client, and returns the server's. Failures are audited.
    pub async fn token(&mut self, token: &[u8]) -> Result<Bytes, AuthError> {
        self.caller = None;
        let token = std::str::from_utf8(token).unwrap_or_default();
        let authorization = match std::mem::replace(&mut self.step, Step::None) {
            Step::None => return Err(AuthError::Missing),
            Step::ScramFirst(end) => return self.scram_first(token, end),
            Step::ScramFinal(user, exchange, end) => {
                let proof = end(*exchange, token).ok_or_else(|| self.refuse(&user))?;
                self.caller = Some(self.guard.user(&user).ok_or_else(|| self.refuse(&user))?);
                return Ok(proof.into());
            }
            Step::Plain => {
                let credentials = token.splitn(3, '\0').skip(1).collect::<Vec<_>>().join(":");
                format!("Basic {}", BASE64.encode(credentials))
            }
            Step::Bearer => {
                token.split('\x01').find_map(|it| it.strip_prefix("auth=")).unwrap_or("").into()
            }
        };
        self.caller = Some(self.guard.admit(Some(&authorization), &self.origin).await?);
        Ok(Bytes::new())
    }

    fn scram_first(&mut self, first: &str, end: ScramEnd) -> Result<Bytes, AuthError> {
        let user = first.split(',').find_map(|part| part.strip_prefix("n=")).unwrap_or_default();
        let verifiers = self.guard.verifiers_or_mock(user);
        let exchange = Exchange::begin(verifiers, first, &format!("{:032x}", clock::random_wide()));
        let exchange = exchange.ok_or_else(|| self.refuse(user))?;
        let challenge = exchange.server_first().to_owned();
        self.step = Step::ScramFinal(user.to_owned(), Box::new(exchange), end);
        Ok(challenge.into())
    }

    fn refuse(&self, user: &str) -> AuthError {
        self.guard.audit().login_refused(user, &self.origin, &AuthError::Wrong);
        AuthError::Wrong
    }
}
