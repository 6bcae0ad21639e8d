//! Reads a provider's settings from the environment, and checks them.

use std::collections::BTreeMap;
use std::str::FromStr;

use felix_model::Provider;
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey};
use object_store::azure::MicrosoftAzureBuilder;
use object_store::gcp::GoogleCloudStorageBuilder;

use super::Purpose;
use crate::error::{Result, StoreError};

/// Marks the variables that apply only to backups.
const BACKUP_PREFIX: &str = "FELIX_BACKUP_";

/// Sets of variables that each name a source of credentials. Without one, `object_store` would ask the cloud's instance
/// metadata service, and a forgotten key would look like a store that is down.
type Sources = &'static [&'static [&'static str]];

const AWS: Sources = &[
    &["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"],
    &["AWS_WEB_IDENTITY_TOKEN_FILE", "AWS_ROLE_ARN"],
    &["AWS_CONTAINER_CREDENTIALS_RELATIVE_URI"],
    &[
        "AWS_CONTAINER_CREDENTIALS_FULL_URI",
        "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE",
    ],
    &["AWS_METADATA_ENDPOINT"],
    &["AWS_SKIP_SIGNATURE"],
];

const GOOGLE: Sources = &[
    &["GOOGLE_APPLICATION_CREDENTIALS"],
    &["GOOGLE_SERVICE_ACCOUNT"],
    &["GOOGLE_SERVICE_ACCOUNT_PATH"],
    &["GOOGLE_SERVICE_ACCOUNT_KEY"],
    &["GCE_METADATA_HOST"],
];

const AZURE: Sources = &[
    &["AZURE_STORAGE_ACCOUNT_KEY"],
    &["AZURE_STORAGE_ACCESS_KEY"],
    &["AZURE_STORAGE_SAS_KEY"],
    &["AZURE_CLIENT_ID", "AZURE_TENANT_ID", "AZURE_CLIENT_SECRET"],
    &[
        "AZURE_CLIENT_ID",
        "AZURE_TENANT_ID",
        "AZURE_FEDERATED_TOKEN_FILE",
    ],
    &["AZURE_CREDENTIAL_TYPE"],
];

/// The variables that apply to one store, without their prefix.
pub(super) struct Settings {
    /// Empty, or [`BACKUP_PREFIX`].
    pub(super) prefix: &'static str,
    variables: BTreeMap<String, String>,
}

impl Settings {
    /// Fails unless the variables name a source of credentials.
    pub(super) fn read(provider: Provider, purpose: Purpose) -> Result<Self> {
        let (family, sources) = match provider {
            Provider::S3 => ("AWS_", AWS),
            Provider::Google => ("GOOGLE_", GOOGLE),
            Provider::Azure => ("AZURE_", AZURE),
        };
        let own = Self::with_prefix(BACKUP_PREFIX);
        let has_own = own.variables.keys().any(|name| name.starts_with(family));
        let settings = match purpose == Purpose::Backup && has_own {
            true => own,
            false => Self::with_prefix(""),
        };
        settings.require(sources)?;
        Ok(settings)
    }

    fn with_prefix(prefix: &'static str) -> Self {
        let variables = std::env::vars_os().filter_map(|(name, value)| {
            let name = name.to_str()?.strip_prefix(prefix)?;
            Some((name.to_owned(), value.into_string().ok()?))
        });
        let variables = variables.collect();
        Self { prefix, variables }
    }

    fn require(&self, sources: Sources) -> Result<()> {
        let is_set = |name: &&str| {
            let value = self.variables.get(*name).map(|it| it.to_ascii_lowercase());
            !matches!(
                value.as_deref(),
                None | Some("" | "0" | "false" | "off" | "no" | "n")
            )
        };
        if sources.iter().any(|names| names.iter().all(is_set)) {
            return Ok(());
        }
        let prefix = self.prefix;
        let both = format!(" and {prefix}");
        let choices = sources
            .iter()
            .map(|it| format!("{prefix}{}", it.join(&both)));
        Err(StoreError::invalid(format!(
            "the store needs credentials; set {}",
            Vec::from_iter(choices).join(", or ")
        )))
    }

    /// Whether the operator has chosen how S3 checks uploads.
    pub(super) fn choose_checksum(&self) -> bool {
        ["AWS_UNSIGNED_PAYLOAD", "AWS_CHECKSUM_ALGORITHM"]
            .iter()
            .any(|name| self.variables.contains_key(*name))
    }

    pub(super) fn s3(&self) -> Result<AmazonS3Builder> {
        let builder = self.apply("AWS_", AmazonS3Builder::with_config);
        check_s3(&builder, self.prefix)?;
        Ok(builder)
    }

    pub(super) fn google(&self) -> GoogleCloudStorageBuilder {
        match self.prefix {
            // This also reads a variable outside the family.
            "" => GoogleCloudStorageBuilder::from_env(),
            _ => self.apply("GOOGLE_", GoogleCloudStorageBuilder::with_config),
        }
    }

    pub(super) fn azure(&self) -> MicrosoftAzureBuilder {
        match self.prefix {
            // This also reads a variable outside the family.
            "" => MicrosoftAzureBuilder::from_env(),
            _ => self.apply("AZURE_", MicrosoftAzureBuilder::with_config),
        }
    }

    fn apply<B: Default, K: FromStr>(&self, family: &str, set: fn(B, K, String) -> B) -> B {
        let mut builder = B::default();
        for (name, value) in &self.variables {
            if name.starts_with(family)
                && let Ok(key) = name.to_ascii_lowercase().parse()
            {
                builder = set(builder, key, value.clone());
            }
        }
        builder
    }
}

/// Refuses settings that cannot be put into a request, because `object_store` panics when it signs one.
fn check_s3(builder: &AmazonS3Builder, prefix: &str) -> Result<()> {
    use AmazonS3ConfigKey::{AccessKeyId, Endpoint, Region, S3Endpoint, Token};
    for key in [Endpoint, S3Endpoint, Region, AccessKeyId, Token] {
        let Some(value) = builder.get_config_value(&key) else {
            continue;
        };
        let is_url = || {
            let url = reqwest::Url::parse(&value).ok();
            url.is_some_and(|url| matches!(url.scheme(), "http" | "https"))
                && value.parse::<http::Uri>().is_ok()
        };
        let is_name = || {
            value
                .bytes()
                .all(|it| it.is_ascii_alphanumeric() || b"-._".contains(&it))
        };
        let problem = if !value.bytes().all(|byte| byte.is_ascii_graphic()) {
            "has a space, a line break or another character that is not allowed"
        } else if [Endpoint, S3Endpoint].contains(&key) && !is_url() {
            "must be a URL that begins with https:// or http://"
        } else if key == Region && !is_name() {
            "is not the name of a region"
        } else {
            continue;
        };
        let name = key.as_ref().to_ascii_uppercase();
        return Err(StoreError::invalid(format!("{prefix}{name} {problem}")));
    }
    Ok(())
}

pub(super) fn uses_tls(builder: &AmazonS3Builder) -> bool {
    let endpoint = builder
        .get_config_value(&AmazonS3ConfigKey::S3Endpoint)
        .or_else(|| builder.get_config_value(&AmazonS3ConfigKey::Endpoint));
    endpoint.is_none_or(|url| url.to_ascii_lowercase().starts_with("https://"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_http_endpoint_lacks_tls() {
        let aws = AmazonS3Builder::new();
        let https = aws.clone().with_endpoint("https://store.example");
        assert!(uses_tls(&aws) && uses_tls(&https));
        assert!(!uses_tls(&aws.with_endpoint("HTTP://store.example")));
        let key = AmazonS3ConfigKey::S3Endpoint;
        assert!(!uses_tls(&https.with_config(key, "http://store.example")));
    }
}
