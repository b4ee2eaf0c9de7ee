//! Resolves the URL of an object store that the operator has named, and its credentials.
//!
//! Credentials are looked up as the provider's own tools do: environment variables, then files,
//! then the identity of the machine or container. They are never arguments, which other local users
//! could read.

use std::path::PathBuf;
use std::sync::Arc;

use alluvium_base::config::Variables;
use object_store::aws::{
    AmazonS3, AmazonS3Builder, AmazonS3ConfigKey as AwsKey, resolve_bucket_region,
};
use object_store::azure::{AzureConfigKey, MicrosoftAzure, MicrosoftAzureBuilder};
use object_store::path::Path;
use object_store::{ClientConfigKey, ClientOptions, Error, ObjectStore};

use crate::ConnectorError;

/// Request timeout, enough for four concurrent 8 MiB parts on a 1 Mbit/s link.
const REQUEST_TIMEOUT: &str = "300s";

/// Returns the store and the prefix for `scheme://rest`.
pub async fn find(
    scheme: &str,
    rest: &str,
) -> Result<(Arc<dyn ObjectStore>, Path), ConnectorError> {
    let (root, prefix) = rest.split_once('/').unwrap_or((rest, ""));
    if root.contains([':', '@']) && rest.contains('@') {
        return Err(ConnectorError::Invalid(
            "the URL of an object store cannot contain credentials: put them into the environment"
                .into(),
        ));
    }
    let wrong = |reason: &str| ConnectorError::Invalid(format!("{scheme}://{rest}: {reason}"));
    if root.is_empty() {
        return Err(wrong("the name of the bucket or container is missing"));
    }
    let prefix = Path::parse(prefix).map_err(|error| wrong(&error.to_string()))?;
    let variables = Variables::from_env();
    let store = match scheme {
        "s3" => {
            let found = s3(root, Credentials::find(&variables)?).await;
            found.map(|store| Arc::new(store) as Arc<dyn ObjectStore>)
        }
        "az" => azure(root, &variables).map(|store| Arc::new(store) as Arc<dyn ObjectStore>),
        _ => {
            return Err(wrong("expected a directory, s3://BUCKET/PREFIX or az://CONTAINER/PREFIX"));
        }
    };
    Ok((store.map_err(|error| wrong(&error.to_string()))?, prefix))
}

/// Builds a client for S3, or for the compatible store at `AWS_ENDPOINT_URL`.
async fn s3(bucket: &str, keys: Option<Credentials>) -> Result<AmazonS3, Error> {
    let mut builder = AmazonS3Builder::from_env()
        .with_bucket_name(bucket)
        .with_config(AwsKey::Client(ClientConfigKey::Timeout), REQUEST_TIMEOUT);
    let setting = |builder: &AmazonS3Builder, key: AwsKey| builder.get_config_value(&key);
    let endpoint = setting(&builder, AwsKey::S3Endpoint).or(setting(&builder, AwsKey::Endpoint));
    if let Some(endpoint) = endpoint {
        builder = builder.with_allow_http(endpoint.starts_with("http://"));
    } else if setting(&builder, AwsKey::Region).is_none()
        && let Ok(region) = resolve_bucket_region(bucket, &ClientOptions::new()).await
    {
        builder = builder.with_region(region);
    }
    if let Some(keys) = keys {
        builder = builder.with_access_key_id(keys.id).with_secret_access_key(keys.secret);
        if let Some(token) = keys.token {
            builder = builder.with_token(token);
        }
    }
    builder.build()
}

/// Builds a client for Azure Blob Storage.
fn azure(container: &str, variables: &Variables) -> Result<MicrosoftAzure, Error> {
    let mut builder = MicrosoftAzureBuilder::from_env()
        .with_container_name(container)
        .with_config(AzureConfigKey::Client(ClientConfigKey::Timeout), REQUEST_TIMEOUT);
    // The variable names that `az storage` uses.
    if let Some(account) = variables.get("AZURE_STORAGE_ACCOUNT") {
        builder = builder.with_account(account);
    }
    if let Some(key) = variables.get("AZURE_STORAGE_KEY") {
        builder = builder.with_access_key(key);
    }
    if let Some(endpoint) = builder.get_config_value(&AzureConfigKey::Endpoint) {
        builder = builder.with_allow_http(endpoint.starts_with("http://"));
    }
    builder.build()
}

/// The credentials of a profile, as stored by `aws configure`.
struct Credentials {
    id: String,
    secret: String,
    token: Option<String>,
}

impl Credentials {
    /// Reads the credentials of `AWS_PROFILE`, or of the `default` profile if it has any. Returns
    /// `None` if the environment has credentials that take precedence.
    fn find(variables: &Variables) -> Result<Option<Credentials>, ConnectorError> {
        let goes_before = ["AWS_ACCESS_KEY_ID", "AWS_WEB_IDENTITY_TOKEN_FILE"];
        if goes_before.iter().any(|name| variables.get(name).is_some()) {
            return Ok(None);
        }
        let named = variables.get("AWS_PROFILE");
        let file = match (variables.get("AWS_SHARED_CREDENTIALS_FILE"), variables.get("HOME")) {
            (Some(file), _) => PathBuf::from(file),
            (None, Some(home)) => PathBuf::from(home).join(".aws/credentials"),
            (None, None) => return Ok(None),
        };
        let text = std::fs::read_to_string(&file).unwrap_or_default();
        let keys = Credentials::parse(&text, named.unwrap_or("default"));
        match named {
            Some(profile) if keys.is_none() => Err(ConnectorError::Invalid(format!(
                "{} has no credentials for profile {profile}; set the variables printed by `aws \
                 configure export-credentials --profile {profile} --format env`",
                file.display()
            ))),
            Some(_) | None => Ok(keys),
        }
    }

    fn parse(text: &str, profile: &str) -> Option<Credentials> {
        let (mut id, mut secret, mut token) = (None, None, None);
        let mut in_profile = false;
        for line in text.lines().map(str::trim) {
            if let Some(name) = line.strip_prefix('[') {
                in_profile = name.trim_end_matches(']').trim() == profile;
            }
            let Some((key, value)) = line.split_once('=').filter(|_| in_profile) else { continue };
            let value = Some(value.trim().to_owned());
            match key.trim() {
                "aws_access_key_id" => id = value,
                "aws_secret_access_key" => secret = value,
                "aws_session_token" => token = value,
                _ => {}
            }
        }
        Some(Credentials { id: id?, secret: secret?, token })
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    const FILE: &str = "# mine\n[default]\naws_access_key_id = AKIA1\naws_secret_access_key=a/b=\n\n\
        [ backups ]\naws_access_key_id=AKIA2\naws_secret_access_key = c\naws_session_token = d=\n\
        [half]\naws_access_key_id = AKIA3\n";

    #[tokio::test]
    async fn a_password_in_a_url_is_refused_and_not_repeated() {
        // No store has this scheme, so the test connects to none even if it fails.
        for rest in ["ann:secret@bucket/prefix", "ann:sec/ret@bucket"] {
            let message = find("none", rest).await.unwrap_err().to_string();
            assert!(message.contains("credentials") && !message.contains("sec"), "{message}");
        }
    }

    #[test]
    fn keys_are_those_of_the_profile() {
        let keys = |profile| {
            let Credentials { id, secret, token } = Credentials::parse(FILE, profile)?;
            Some(format!("{id} {secret} {token:?}"))
        };
        assert_eq!(keys("default").as_deref(), Some("AKIA1 a/b= None"));
        assert_eq!(keys("backups").as_deref(), Some("AKIA2 c Some(\"d=\")"));
        assert_eq!(keys("half"), None);
        assert_eq!(keys("other"), None);
    }

    #[test]
    fn a_profile_that_was_named_must_have_keys() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("credentials");
        std::fs::write(&file, FILE).unwrap();
        let file = file.to_str().unwrap();
        let find = |profile| {
            let variables = [("AWS_SHARED_CREDENTIALS_FILE", file), ("AWS_PROFILE", profile)];
            Credentials::find(&Variables::from(variables))
        };
        assert!(find("backups").is_ok_and(|keys| keys.is_some_and(|keys| keys.id == "AKIA2")));
        assert!(find("").is_ok_and(|keys| keys.is_some_and(|keys| keys.id == "AKIA1")));
        let error = find("half").err().unwrap().to_string();
        assert!(error.contains("--profile half"), "{error}");
    }

    #[tokio::test]
    async fn invalid_urls_are_rejected_before_any_request() {
        for (scheme, rest) in [("gs", "backups"), ("s3", ""), ("s3", "/a"), ("s3", "backups/a//b")]
        {
            let error = find(scheme, rest).await.err();
            assert_matches!(error, Some(ConnectorError::Invalid(_)), "{scheme}://{rest}");
        }
    }
}
