//! Filters and reshapes a record for one destination.

use bytes::Bytes;

use crate::config::file::Tombstones;
use crate::expression::{Evaluator, Expression, Subject, json};
use crate::failure::{Failure, Outcome};
use crate::record::Record;

/// The steps of a destination, in the order in which they apply.
pub(crate) struct Transform {
    pub(crate) tombstones: Tombstones,
    pub(crate) filter: Option<Expression>,
    pub(crate) value: Option<NewValue>,
    pub(crate) set: Vec<(Vec<String>, Expression)>,
    pub(crate) remove: Vec<Vec<String>>,
    pub(crate) key: Option<Expression>,
    pub(crate) headers: Vec<(String, Expression)>,
    pub(crate) timestamp: Option<Expression>,
}

pub(crate) enum NewValue {
    Whole(Expression),
    Fields(Vec<(String, Expression)>),
}

/// Why a record did not reach a destination.
#[derive(Clone)]
pub(crate) struct Fault {
    /// `decode`, `filter`, `transform` or `send`.
    pub(crate) stage: &'static str,
    pub(crate) failure: Failure,
}

/// The record to send; `None` if it was filtered out.
pub(crate) type Transformed = Result<Option<Record>, Fault>;

impl Transform {
    pub(crate) fn apply(&self, evaluator: &Evaluator, subject: &Subject<'_>) -> Transformed {
        let record = subject.record;
        if let Some(flaw) = record.flaw {
            return Err(Fault {
                stage: "decode",
                failure: Failure::rejected("unreadable", flaw),
            });
        }
        if !self
            .passes(evaluator, subject)
            .map_err(|failure| Fault::at("filter", failure))?
        {
            return Ok(None);
        }
        self.reshape(evaluator, subject)
            .map(Some)
            .map_err(|failure| Fault::at("transform", failure))
    }

    /// Every expression, with the key that holds it.
    pub(crate) fn expressions(&self) -> Vec<(String, &Expression)> {
        let mut all = Vec::new();
        all.extend(
            self.filter
                .iter()
                .map(|filter| ("filter".to_owned(), filter)),
        );
        match &self.value {
            Some(NewValue::Whole(value)) => all.push(("value".to_owned(), value)),
            Some(NewValue::Fields(fields)) => all.extend(
                fields
                    .iter()
                    .map(|(name, field)| (format!("select {name}"), field)),
            ),
            None => {}
        }
        all.extend(
            self.set
                .iter()
                .map(|(path, field)| (format!("set {}", path.join(".")), field)),
        );
        all.extend(self.key.iter().map(|key| ("key".to_owned(), key)));
        all.extend(
            self.headers
                .iter()
                .map(|(name, header)| (format!("header {name}"), header)),
        );
        all.extend(
            self.timestamp
                .iter()
                .map(|time| ("timestamp".to_owned(), time)),
        );
        all
    }

    pub(crate) fn looks_up(&self) -> bool {
        self.expressions()
            .iter()
            .any(|(_, expression)| expression.looks_up())
    }

    fn passes(&self, evaluator: &Evaluator, subject: &Subject<'_>) -> Outcome<bool> {
        let is_tombstone = subject.record.value.is_none();
        if is_tombstone && self.tombstones == Tombstones::Drop {
            return Ok(false);
        }
        let Some(filter) = &self.filter else {
            return Ok(true);
        };
        match evaluator.is_true(filter, subject) {
            // The filter may have passed an earlier record of this key, so its deletion must pass too.
            Err(_) if is_tombstone && filter.reads_value() => Ok(true),
            result => result.map_err(|failure| failure.during(&filter.text)),
        }
    }

    fn reshape(&self, evaluator: &Evaluator, subject: &Subject<'_>) -> Outcome<Record> {
        let mut record = subject.record.clone();
        let is_tombstone = record.value.is_none();
        let applies = |expression: &&Expression| !(is_tombstone && expression.reads_value());
        if !is_tombstone && let Some(value) = self.new_value(evaluator, subject)? {
            record.value = Some(value.into());
        }
        if let Some(key) = &self.key {
            record.key = evaluator
                .bytes(key, subject)
                .map_err(|failure| failure.during("key"))?;
        }
        for (name, header) in self.headers.iter().filter(|(_, header)| applies(&header)) {
            let value = evaluator
                .bytes(header, subject)
                .map_err(|failure| failure.during(format_args!("header {name}")))?;
            record.headers.retain(|(own, _)| own != name);
            record
                .headers
                .extend(value.map(|value| (Bytes::from(name.clone()), Some(value))));
        }
        if let Some(time) = self.timestamp.as_ref().filter(applies) {
            record.timestamp_ms = Some(
                evaluator
                    .time_ms(time, subject)
                    .map_err(|failure| failure.during("timestamp"))?,
            );
        }
        Ok(record)
    }

    /// `None` when the value stays as it is.
    fn new_value(&self, evaluator: &Evaluator, subject: &Subject<'_>) -> Outcome<Option<Vec<u8>>> {
        let mut value = match &self.value {
            Some(NewValue::Whole(whole)) => evaluator
                .whole(whole, subject)
                .map_err(|failure| failure.during("value"))?,
            Some(NewValue::Fields(fields)) => {
                let mut out = Vec::with_capacity(128);
                let fields = fields.iter().map(|(name, field)| (name.as_str(), field));
                json::write_object(fields, &mut out, |field, out| {
                    evaluator
                        .write(field, subject, out)
                        .map_err(|failure| failure.during(&field.text))
                })?;
                out
            }
            None if self.set.is_empty() && self.remove.is_empty() => return Ok(None),
            None => subject.document.text()?.into(),
        };
        for (path, field) in &self.set {
            let (mut new, mut out) = (Vec::new(), Vec::with_capacity(value.len()));
            evaluator
                .write(field, subject, &mut new)
                .map_err(|failure| failure.during(&field.text))?;
            json::set(json::utf8(&value)?.trim_ascii(), path, &new, &mut out)?;
            value = out;
        }
        for path in &self.remove {
            let mut out = Vec::with_capacity(value.len());
            json::remove(json::utf8(&value)?.trim_ascii(), path, &mut out)?;
            value = out;
        }
        Ok(Some(value))
    }
}

impl Fault {
    fn at(stage: &'static str, failure: Failure) -> Self {
        let stage = if failure.code == "invalid_json" {
            "decode"
        } else {
            stage
        };
        Self { stage, failure }
    }
}
