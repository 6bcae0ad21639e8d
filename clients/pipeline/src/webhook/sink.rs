//! Delivers a destination's records to a webhook, with their ids and headers.

use futures_util::future::{BoxFuture, join_all};
use reqwest::header::{CONTENT_TYPE, HeaderMap, HeaderName, HeaderValue};

use super::{ID, Webhook};
use crate::config::file::SecretHeader;
use crate::config::{self, Plan};
use crate::connect::read_secret;
use crate::event_id::EventIds;
use crate::failure::{Failure, Outcome};
use crate::record::Record;
use crate::sink::{Origin, Sink};

/// The headers that frame or sign the request. A pipeline file cannot set them.
const RESERVED: [&str; 5] = [
    "connection",
    "content-length",
    "transfer-encoding",
    "webhook-signature",
    "webhook-timestamp",
];

/// The ids and headers that a pipeline adds to each request.
#[derive(Default)]
pub(super) struct Additions {
    ids: EventIds,
    /// The record headers to forward, each with its name in the record and its HTTP name. Other headers are not sent.
    forwarded: Vec<(String, HeaderName)>,
    secrets: HeaderMap,
}

/// Parses a header name, and refuses one that a pipeline file may not set.
pub(crate) fn header_name(name: &str) -> Result<HeaderName, String> {
    match HeaderName::try_from(name) {
        Ok(parsed) if RESERVED.contains(&parsed.as_str()) => {
            Err(format!("the pipeline sets the header `{name}` itself"))
        }
        Ok(parsed) => Ok(parsed),
        Err(_) => Err(format!("`{name}` is not the name of an HTTP header")),
    }
}

impl Webhook {
    /// The webhook of the destination `name`. Reads its secrets.
    pub(crate) fn open(plan: &Plan, name: &str, settings: &config::Webhook) -> Outcome<Self> {
        let mut secrets = HeaderMap::new();
        for (name, source) in &settings.secret_headers {
            let value = secret_value(plan, source);
            let value = value.map_err(|failure| failure.during(format_args!("header {name}")))?;
            secrets.insert(name.clone(), value);
        }
        let secret = settings.secret_file.as_deref().map(read_secret);
        Ok(Self {
            additions: Additions {
                ids: EventIds::new(plan, name),
                forwarded: settings.headers.clone(),
                secrets,
            },
            ..Self::new(
                &settings.url,
                secret.transpose()?.as_deref(),
                settings.targets,
            )?
        })
    }

    async fn deliver(&self, origin: &Origin, record: &Record) -> Outcome {
        let mut headers = HeaderMap::new();
        if let Some(Ok(content_type)) = record.header("content-type").map(str::parse) {
            headers.insert(CONTENT_TYPE, content_type);
        }
        for (own, name) in &self.additions.forwarded {
            if let Some((_, Some(value))) = record.headers.iter().rfind(|(name, _)| name == own) {
                headers.insert(name.clone(), header_value(value)?);
            }
        }
        headers.extend(self.additions.secrets.clone());
        let id = match headers.remove(ID) {
            Some(id) => chosen_id(&id)?,
            None => {
                let digest = self.additions.ids.of(origin, record);
                crate::hex(digest.as_ref()).chars().take(32).collect()
            }
        };
        self.request(&id, headers, record.value.clone().unwrap_or_default())
            .await
    }
}

impl Sink for Webhook {
    fn send<'a>(
        &'a self,
        origin: &'a Origin,
        records: &'a [Record],
    ) -> BoxFuture<'a, Vec<Outcome>> {
        Box::pin(join_all(
            records.iter().map(|record| self.deliver(origin, record)),
        ))
    }

    fn keeps_order(&self) -> bool {
        false
    }
}

fn secret_value(plan: &Plan, source: &SecretHeader) -> Outcome<HeaderValue> {
    let secret = match &source.file {
        Some(file) => read_secret(&plan.directory.join(file))?,
        None => {
            let name = source.env.as_deref().unwrap_or_default();
            let text = std::env::var_os(name).and_then(|text| text.into_string().ok());
            text.filter(|text| !text.is_empty()).ok_or_else(|| {
                Failure::rejected("invalid_secret", format!("set the variable {name}"))
            })?
        }
    };
    let prefix = source.prefix.as_deref().unwrap_or_default();
    let mut value = header_value(format!("{prefix}{secret}").as_bytes())?;
    value.set_sensitive(true);
    Ok(value)
}

fn header_value(bytes: &[u8]) -> Outcome<HeaderValue> {
    HeaderValue::from_bytes(bytes).map_err(|_| {
        Failure::rejected(
            "invalid_header",
            "an HTTP header cannot hold a line break or another control character",
        )
    })
}

/// Checks a user-chosen `webhook-id`. Dots are refused because they separate the fields of the signed text. Spaces are
/// refused because receivers trim them.
fn chosen_id(header: &HeaderValue) -> Outcome<String> {
    match header.to_str() {
        Ok(id) if !id.is_empty() && !id.contains(['.', ' ', '\t']) => Ok(id.to_owned()),
        Ok(_) | Err(_) => Err(Failure::rejected(
            "invalid_header",
            "webhook-id must be ASCII text without dots or spaces",
        )),
    }
}
