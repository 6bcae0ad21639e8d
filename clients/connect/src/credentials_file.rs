//! Reads and writes the file that holds everything a service account needs to connect.

use std::fmt;
use std::path::{Path, PathBuf};

use felix_model::{Namespace, Remedy, TenantId};
use parking_lot::Mutex;
use rustls::RootCertStore;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;
use toml::{Table, Value};

use crate::address::Address;

/// The TOML key that marks a credentials file.
const MARK_KEY: &str = "felix_credentials";
/// The value of that key.
const FORMAT_VERSION: i64 = 1;

/// Why a credentials file cannot be used, and what to do. It never quotes the file.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{0}")]
pub struct BadCredentialsFile(String);

/// The contents of a credentials file. `Debug` hides the key.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct CredentialsFile {
    /// The tenant to act in. It may differ from the tenant that issued the key.
    pub tenant: String,
    /// The namespace to act in.
    pub namespace: String,
    /// The brokers, each `host:port`.
    pub brokers: Vec<String>,
    /// The URLs of the control plane.
    pub controlplane: Vec<String>,
    /// The Kafka listeners, each `host:port`.
    pub kafka: Vec<String>,
    /// The name in the brokers' certificates, if it is not their address.
    pub server_name: Option<String>,
    /// Whether the machine's own certificate authorities are trusted too.
    pub system_roots: bool,
    /// The trusted certificate authorities, as PEM.
    pub certificates: String,
    /// The service account's key.
    pub key: String,
}

impl CredentialsFile {
    /// Reads a credentials file. Accepts UTF-8 or UTF-16, and any line endings.
    pub fn read(path: &Path) -> Result<Self, BadCredentialsFile> {
        let unreadable = |error| match felix_model::looks_like_secret(path) {
            true => "a file's name is needed, but a key or the file's contents were given".into(),
            false => format!("{} cannot be read: {error}", path.display()),
        };
        let invalid = |why| {
            format!(
                "the credentials file {} cannot be used: {why}; copy it again, or {}",
                path.display(),
                Remedy::WriteCredentials
            )
        };
        felix_text::read(path, felix_text::CONFIG_BYTES_MAX)
            .map_err(unreadable)
            .and_then(|text| Self::parse(&text).map_err(invalid))
            .map_err(BadCredentialsFile)
    }

    /// The text of the file. It is also a PEM bundle, so other programs can use it as their CA file.
    #[must_use]
    pub fn to_text(&self) -> String {
        let line = |name: &str, value: Value| format!("{name} = {value}\n");
        let mut text =
            "# Felix credentials. Keep this file secret, and name it in FELIX_CREDENTIALS.\n"
                .to_owned();
        text += &line(MARK_KEY, FORMAT_VERSION.into());
        text += &line("tenant", self.tenant.as_str().into());
        text += &line("namespace", self.namespace.as_str().into());
        text += &line("brokers", self.brokers.clone().into());
        text += &line("controlplane", self.controlplane.clone().into());
        text += &line("kafka", self.kafka.clone().into());
        if let Some(name) = &self.server_name {
            text += &line("server_name", name.as_str().into());
        }
        text += &line("system_roots", self.system_roots.into());
        text += &format!("certificates = '''\n{}'''\n", self.certificates);
        // The key comes last, so that a truncated file always fails validation.
        text + &line("key", self.key.as_str().into())
    }

    fn parse(text: &str) -> Result<Self, String> {
        let mut fields = Fields::parse(text)?;
        let file = Self {
            tenant: fields.text("tenant")?,
            namespace: fields.text("namespace")?,
            brokers: fields.list("brokers")?,
            controlplane: fields.list("controlplane")?,
            kafka: fields.list("kafka")?,
            server_name: fields.optional("server_name", "text in quotes", string)?,
            system_roots: fields
                .optional("system_roots", "true or false", Value::as_bool)?
                .unwrap_or_default(),
            certificates: fields.text("certificates")?,
            key: fields.text("key")?,
        };
        fields.refuse_unknown()?;
        file.check().map(|()| file)
    }

    fn check(&self) -> Result<(), String> {
        let is_address = |text: &String| text.parse::<Address>().is_ok();
        let is_url = |text: &String| {
            reqwest::Url::parse(text).is_ok_and(|url| matches!(url.scheme(), "http" | "https"))
        };
        let problem = if TenantId::new(&self.tenant).is_err() {
            "`tenant` is not a valid name"
        } else if Namespace::new(&self.namespace).is_err() {
            "`namespace` is not a valid name"
        } else if self.brokers.is_empty() || !self.brokers.iter().all(is_address) {
            "`brokers` must list addresses such as host:5000"
        } else if self.controlplane.is_empty() || !self.controlplane.iter().all(is_url) {
            "`controlplane` must list URLs such as https://host:8443"
        } else if !self.kafka.iter().all(is_address) {
            "`kafka` must list addresses such as host:9092"
        } else if !self.has_usable_certificates() {
            "`certificates` is damaged or empty"
        } else if !is_key(&self.key) {
            "`key` is not a whole service account key"
        } else {
            return Ok(());
        };
        Err(problem.to_owned())
    }

    fn has_usable_certificates(&self) -> bool {
        if self.certificates.trim().is_empty() {
            return self.system_roots;
        }
        // Count the certificates, because the PEM parser silently skips a certificate whose first line is damaged.
        let count = self.certificates.matches("END CERTIFICATE").count();
        let lines: Vec<&str> = self.certificates.lines().map(str::trim).collect();
        let pem = lines.join("\n");
        let parsed: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(pem.as_bytes()).collect();
        let (usable, _) =
            RootCertStore::empty().add_parsable_certificates(parsed.unwrap_or_default());
        usable == count && count > 0
    }
}

impl fmt::Debug for CredentialsFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("CredentialsFile")
            .field("tenant", &self.tenant)
            .field("namespace", &self.namespace)
            .field("brokers", &self.brokers)
            .field("controlplane", &self.controlplane)
            .finish_non_exhaustive()
    }
}

/// Whether the text has the form of a key: `fsk_TENANT.ID.SECRET`, with a 16-byte id in hex and a 32-byte secret in
/// base64url.
fn is_key(text: &str) -> bool {
    let parts: Vec<&str> = text.rsplitn(3, '.').collect();
    matches!(parts[..], [secret, id, head] if secret.len() == 43 && id.len() == 32 && head.starts_with("fsk_"))
        && text.bytes().all(|byte| byte.is_ascii_graphic())
}

/// The fields of the file that have not been parsed yet.
struct Fields(Table);

impl Fields {
    fn parse(text: &str) -> Result<Self, String> {
        if !text.contains(MARK_KEY) {
            let kind = match text.trim_start() {
                "" => "it is empty",
                text if text.starts_with("fsk_") => {
                    "it holds only a key, which belongs in FELIX_SERVICE_ACCOUNT_KEY_FILE"
                }
                _ => "it is not a Felix credentials file",
            };
            return Err(kind.to_owned());
        }
        // Hide the TOML parser's error message, because it quotes the line, which may hold the key.
        let mut table = text.parse::<Table>().map_err(|error| {
            let before = text.bytes().take(error.span().map_or(0, |it| it.start));
            let line = before.filter(|byte| *byte == b'\n').count() + 1;
            format!("it is damaged or cut short at line {line}")
        })?;
        match table.remove(MARK_KEY).as_ref().and_then(Value::as_integer) {
            Some(version) if version == FORMAT_VERSION => Ok(Self(table)),
            Some(version) if version > FORMAT_VERSION => Err("it needs a newer client".to_owned()),
            _ => Err(format!("`{}` must be {}", MARK_KEY, FORMAT_VERSION)),
        }
    }

    fn optional<T>(
        &mut self,
        name: &str,
        kind: &str,
        convert: fn(&Value) -> Option<T>,
    ) -> Result<Option<T>, String> {
        let convert = |value| convert(&value).ok_or_else(|| format!("`{name}` must be {kind}"));
        self.0.remove(name).map(convert).transpose()
    }

    fn text(&mut self, name: &str) -> Result<String, String> {
        let text = self.optional(name, "text in quotes", string)?;
        text.ok_or_else(|| format!("`{name}` is missing, so the file may be cut short"))
    }

    fn list(&mut self, name: &str) -> Result<Vec<String>, String> {
        let strings = |value: &Value| value.as_array()?.iter().map(string).collect();
        let list = self.optional(name, "a list of addresses in quotes", strings)?;
        Ok(list.unwrap_or_default())
    }

    fn refuse_unknown(self) -> Result<(), String> {
        match self.0.keys().next() {
            // Show only short field names, because a longer one could be a misplaced secret.
            Some(name) if name.len() <= 20 => Err(format!("the field {name:?} is unknown")),
            Some(_) => Err("it has an unknown field".to_owned()),
            None => Ok(()),
        }
    }
}

fn string(value: &Value) -> Option<String> {
    value.as_str().map(str::to_owned)
}

/// A credentials file that may be rewritten while the client runs.
#[derive(Debug)]
pub struct WatchedFile {
    pub path: PathBuf,
    last_valid: Mutex<CredentialsFile>,
}

impl WatchedFile {
    pub fn open(path: PathBuf) -> Result<Self, BadCredentialsFile> {
        let last_valid = Mutex::new(CredentialsFile::read(&path)?);
        Ok(Self { path, last_valid })
    }

    /// The contents as they were last read.
    pub fn last_valid(&self) -> CredentialsFile {
        self.last_valid.lock().clone()
    }

    /// Reads the file again. If it is missing or half written, returns the last valid contents.
    pub fn current(&self) -> CredentialsFile {
        match CredentialsFile::read(&self.path) {
            Ok(file) => *self.last_valid.lock() = file,
            Err(error) => {
                tracing::warn!(%error, "cannot reload the credentials; using the previous ones")
            }
        }
        self.last_valid()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const SECRET: &str = "c2VzYW1lLXNlc2FtZS1zZXNhbWUtc2VzYW1lLXNlc2F";

    fn sample() -> CredentialsFile {
        let authority = || {
            let made = rcgen::generate_simple_self_signed(["ca".to_owned()]).unwrap();
            made.cert.pem()
        };
        CredentialsFile {
            tenant: "acme".into(),
            namespace: "shop".into(),
            brokers: vec!["10.0.0.1:5000".into(), "[::1]:5000".into()],
            controlplane: vec!["https://felix.example:8443".into()],
            kafka: vec!["10.0.0.1:9092".into()],
            server_name: Some("felix.example".into()),
            system_roots: false,
            certificates: authority() + &authority(),
            key: format!("fsk_other.tenant.{:032x}.{SECRET}", 7),
        }
    }

    #[test]
    fn a_file_survives_an_editor_on_windows() {
        let (file, directory) = (sample(), tempfile::tempdir().unwrap());
        let path = directory.path().join("worker.felix");
        let saved = format!("\u{feff}{}", file.to_text().replace('\n', "\r\n"));
        let utf16 = saved.encode_utf16().flat_map(u16::to_le_bytes).collect();
        for bytes in [saved.into_bytes(), utf16] {
            std::fs::write(&path, bytes).unwrap();
            assert_eq!(CredentialsFile::read(&path).unwrap(), file);
        }
    }

    #[test]
    fn every_truncated_file_is_refused() {
        let text = sample().to_text();
        for end in 0..text.trim_end().len() {
            assert!(CredentialsFile::parse(&text[..end]).is_err(), "{end}");
        }
    }

    #[test]
    fn a_refusal_names_the_problem() {
        let (file, text) = (sample(), sample().to_text());
        for (text, problem) in [
            (file.key, "only a key"),
            (file.certificates, "not a Felix credentials file"),
            (text.replace("credentials = 1", "credentials = 2"), "newer"),
            (text.replace("kafka", "kafak"), "\"kafak\" is unknown"),
            (text.replace("https://", ""), "`controlplane`"),
            (text.replacen("-BEGIN", "BEGIN", 1), "`certificates`"),
            (text.replace(SECRET, &SECRET[1..]), "`key`"),
            (text.replace("\"acme\"", "acme"), "line 3"),
        ] {
            let refusal = CredentialsFile::parse(&text).unwrap_err();
            assert!(refusal.contains(problem), "{refusal}");
        }
    }

    #[test]
    fn a_running_client_reloads_a_new_file_and_ignores_a_damaged_one() {
        let directory = tempfile::tempdir().unwrap();
        let (path, renewed) = (directory.path().join("worker.felix"), sample());
        std::fs::write(&path, sample().to_text()).unwrap();
        let watched = WatchedFile::open(path.clone()).unwrap();
        for text in [renewed.to_text(), String::new()] {
            std::fs::write(&path, text).unwrap();
            assert_eq!(watched.current(), renewed);
        }
    }

    proptest! {
        #[test]
        fn no_damage_panics_or_prints_the_key(
            at: prop::sample::Index,
            removed in 0..80usize,
            inserted in "[\\PC\n\"'=\\[\\]]{0,6}",
        ) {
            let mut text = sample().to_text();
            let start = at.index(text.len());
            text.replace_range(start..text.len().min(start + removed), &inserted);
            let shown = format!("{:?}", CredentialsFile::parse(&text));
            prop_assert!(!shown.contains(&SECRET[..12]) && !shown.contains(&SECRET[31..]), "{shown}");
        }
    }
}
