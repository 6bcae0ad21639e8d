//! Finds schemas by id, in a registry or in files, and remembers them.

mod client;

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use futures_util::{StreamExt, stream};
use parking_lot::Mutex;

pub(crate) use self::client::{Client, SchemaFile};
use super::Schema;
use crate::config::Retry;
use crate::config::file::OnOutage;
use crate::failure::{Class, Failure, Outcome};
use crate::limits::{SCHEMA_REQUESTS_MAX, SCHEMAS_KEPT_MAX};

const UNKNOWN: &str = "unknown_schema";
const UNAVAILABLE: &str = "registry_unavailable";

/// For each schema id, the schema or the error from fetching it.
pub(super) type ById = HashMap<u32, Outcome<Arc<Schema>>>;

/// An entry of `registries`.
pub(crate) struct Registry {
    name: String,
    /// The registry's HTTP client, or `None` if the schemas are in files.
    pub(crate) client: Option<Client>,
    on_outage: OnOutage,
    known: Mutex<HashMap<u32, Arc<Schema>>>,
}

/// Whether a record failed only because the registry did not give its schema.
pub(crate) fn lacks_schema(failure: &Failure) -> bool {
    [UNKNOWN, UNAVAILABLE].contains(&failure.code.as_str())
}

impl Registry {
    pub(crate) fn remote(name: &str, client: Client, on_outage: OnOutage) -> Self {
        Self {
            client: Some(client),
            on_outage,
            ..Self::of_files(name, HashMap::new())
        }
    }

    pub(crate) fn of_files(name: &str, schemas: HashMap<u32, Arc<Schema>>) -> Self {
        Self {
            name: name.to_owned(),
            client: None,
            on_outage: OnOutage::Wait,
            known: Mutex::new(schemas),
        }
    }

    /// Fails if the address or the login is wrong.
    pub(crate) async fn probe(&self) -> Outcome {
        let Some(client) = &self.client else {
            return Ok(());
        };
        let probed = client.probe().await;
        probed.map_err(|failure| failure.during(format_args!("registry {}", self.name)))
    }

    pub(crate) fn known(&self, id: u32) -> Option<Arc<Schema>> {
        self.known.lock().get(&id).cloned()
    }

    pub(super) async fn get(&self, id: u32) -> Outcome<Arc<Schema>> {
        if let Some(schema) = self.known(id) {
            return Ok(schema);
        }
        let fetched = match &self.client {
            Some(client) => client.schema(id).await,
            None => Err(Failure::rejected(UNKNOWN, "it is not under `files`")),
        };
        let place = format_args!("schema {id} of registry {}", self.name);
        let schema = Arc::new(fetched.map_err(|failure| failure.during(place))?);
        let mut known = self.known.lock();
        if known.len() >= SCHEMAS_KEPT_MAX {
            known.clear();
        }
        known.insert(id, schema.clone());
        Ok(schema)
    }

    /// Fetches schemas, with as many attempts as `retry` allows. Fails only if the registry is down and `on_outage` is
    /// `wait`.
    pub(super) async fn get_all(&self, mut ids: BTreeSet<u32>, retry: &Retry) -> Outcome<ById> {
        let mut schemas = ById::new();
        for attempt in 1..=retry.attempts {
            let mut answers = stream::iter(std::mem::take(&mut ids))
                .map(|id| async move { (id, self.get(id).await) })
                .buffer_unordered(SCHEMA_REQUESTS_MAX);
            while let Some((id, schema)) = answers.next().await {
                match &schema {
                    Err(failure)
                        if failure.class == Class::Unavailable
                            && self.on_outage == OnOutage::Wait =>
                    {
                        return Err(failure.clone());
                    }
                    Err(failure) if failure.class != Class::Rejected => drop(ids.insert(id)),
                    Ok(_) | Err(_) => {}
                }
                schemas.insert(id, schema);
            }
            if ids.is_empty() || attempt == retry.attempts {
                break;
            }
            tokio::time::sleep(retry.delay(attempt, 0)).await;
        }
        Ok(schemas)
    }
}
