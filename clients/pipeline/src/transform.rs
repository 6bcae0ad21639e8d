//! Filters, splits and reshapes a record for one destination.

use bytes::Bytes;

use crate::config::file::{NullValue, Tombstones};
use crate::expression::{
    Evaluator, Expression, LOOKUP_LIMIT, Limits, Subject, is_over_limit, json,
};
use crate::failure::{Failure, Outcome};
use crate::record::Record;

/// The cost of each item of `split`, beyond its expressions and its bytes.
const ITEM_COST: usize = 10;

/// The steps of a destination, in the order in which they apply.
pub(crate) struct Transform {
    pub(crate) limits: Limits,
    pub(crate) tombstones: Tombstones,
    pub(crate) split: Option<Expression>,
    pub(crate) filter: Option<Expression>,
    pub(crate) value: Option<NewValue>,
    pub(crate) null_value: NullValue,
    pub(crate) set: Vec<(Vec<String>, Expression)>,
    pub(crate) remove: Vec<Vec<String>>,
    pub(crate) key: Option<Expression>,
    pub(crate) headers: Vec<(String, Expression)>,
    /// Whether to remove a header when its expression cannot run on a tombstone. This is set for webhooks. A webhook's
    /// receiver trusts the headers that the pipeline file sets, so a source record's header with the same name must not
    /// reach it.
    pub(crate) removes_skipped_headers: bool,
    pub(crate) timestamp: Option<Expression>,
}

pub(crate) enum NewValue {
    Whole(Box<Expression>),
    Fields(Vec<(String, Expression)>),
}

/// Why a record did not reach a destination.
#[derive(Clone)]
pub(crate) struct Fault {
    /// `decode`, `filter`, `transform`, `encode` or `send`.
    pub(crate) stage: &'static str,
    pub(crate) failure: Failure,
}

/// The records to send; none if the source record was filtered out.
pub(crate) type Transformed = Result<Vec<Record>, Fault>;

impl Transform {
    /// Applies the steps to one record. Returns the result and its cost.
    pub(crate) fn apply(&self, evaluator: &Evaluator, subject: &Subject<'_>) -> (Transformed, u64) {
        evaluator
            .meter
            .within(self.limits, || self.records(evaluator, subject))
    }

    fn records(&self, evaluator: &Evaluator, subject: &Subject<'_>) -> Transformed {
        let record = subject.record;
        if let Some(flaw) = record.flaw {
            return Err(Fault {
                stage: "decode",
                failure: Failure::rejected("unreadable", flaw),
            });
        }
        if record.value.is_none() && self.tombstones == Tombstones::Drop {
            return Ok(Vec::new());
        }
        let split = self.split.as_ref().filter(|split| !subject.lacks(split));
        let is_for_items =
            split.is_some() && self.filter.as_ref().is_some_and(Expression::reads_item);
        if !is_for_items && !self.passes(evaluator, subject)? {
            return Ok(Vec::new());
        }
        let Some(split) = split else {
            return Ok(vec![
                self.reshape(evaluator, subject)
                    .map_err(Fault::in_transform)?,
            ]);
        };
        let items = items(split, evaluator, subject).map_err(Fault::in_transform)?;
        let mut parts = Vec::new();
        let mut bytes = 0;
        let mut unanswered = None;
        let mut add_part = |subject: &Subject<'_>| -> Result<(), Fault> {
            if is_for_items && !self.passes(evaluator, subject)? {
                return Ok(());
            }
            let part = self
                .reshape(evaluator, subject)
                .map_err(Fault::in_transform)?;
            bytes += part.bytes();
            let charged = evaluator.meter.charge(0, part.bytes());
            parts.push(part);
            charged
                .and_then(|()| evaluator.meter.check_size(bytes))
                .map_err(Fault::in_transform)
        };
        for (index, item) in (0..).zip(&items) {
            match add_part(&subject.with_item(index, item)) {
                // Continue, so that the lookups of all items are collected and fetched together.
                Err(fault) if fault.failure.code == LOOKUP_LIMIT => unanswered = Some(fault),
                result => result?,
            }
        }
        unanswered.map_or(Ok(parts), Err)
    }

    /// Every expression, with the name of its step, such as `filter` or `set a.b`.
    pub(crate) fn expressions(&self) -> Vec<(String, &Expression)> {
        let mut all = Vec::new();
        all.extend(
            self.filter
                .iter()
                .map(|filter| ("filter".to_owned(), filter)),
        );
        all.extend(self.split.iter().map(|split| ("split".to_owned(), split)));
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

    fn passes(&self, evaluator: &Evaluator, subject: &Subject<'_>) -> Result<bool, Fault> {
        let Some(filter) = &self.filter else {
            return Ok(true);
        };
        match evaluator.is_true(filter, subject) {
            // The filter cannot be evaluated on this tombstone. Let the tombstone pass, because an earlier record with
            // its key may have been delivered and must then be deleted.
            Err(failure) if subject.lacks(filter) && !is_over_limit(&failure) => Ok(true),
            result => result.map_err(|failure| Fault::at("filter", failure.during(&filter.text))),
        }
    }

    fn reshape(&self, evaluator: &Evaluator, subject: &Subject<'_>) -> Outcome<Record> {
        let mut record = subject.record.clone();
        record.part = subject.item.as_ref().map(|(index, _)| *index);
        let applies = |expression: &&Expression| !subject.lacks(expression);
        if let Some(old) = &subject.record.value {
            record.value = self.new_value(evaluator, subject, old)?;
        }
        if let Some(key) = &self.key {
            record.key = evaluator
                .bytes(key, subject)
                .map_err(|failure| failure.during("key"))?;
        }
        for (name, header) in &self.headers {
            if !applies(&header) {
                if self.removes_skipped_headers {
                    record.headers.retain(|(own, _)| own != name);
                }
                continue;
            }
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

    /// Computes the record's new value. `None` is a tombstone.
    fn new_value(
        &self,
        evaluator: &Evaluator,
        subject: &Subject<'_>,
        old: &Bytes,
    ) -> Outcome<Option<Bytes>> {
        let deletes =
            |value: &[u8]| self.null_value == NullValue::Tombstone && value.trim_ascii() == b"null";
        let mut value: Vec<u8> = match &self.value {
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
            None => match &subject.item {
                Some((_, item)) => item.text()?.into(),
                None if self.set.is_empty() && self.remove.is_empty() => {
                    return Ok((!deletes(old)).then(|| old.clone()));
                }
                None => subject.document.text()?.into(),
            },
        };
        if deletes(&value) {
            return Ok(None);
        }
        evaluator.meter.charge(0, value.len())?;
        for (path, field) in &self.set {
            let mut new = Vec::new();
            let mut out = Vec::with_capacity(value.len());
            evaluator
                .write(field, subject, &mut new)
                .map_err(|failure| failure.during(&field.text))?;
            json::set(json::utf8(&value)?.trim_ascii(), path, &new, &mut out)?;
            evaluator.meter.charge(0, out.len())?;
            value = out;
        }
        for path in &self.remove {
            let mut out = Vec::with_capacity(value.len());
            json::remove(json::utf8(&value)?.trim_ascii(), path, &mut out)?;
            evaluator.meter.charge(0, out.len())?;
            value = out;
        }
        Ok(Some(value.into()))
    }
}

/// The JSON of each item that `split` gives.
pub(crate) fn items(
    split: &Expression,
    evaluator: &Evaluator,
    subject: &Subject<'_>,
) -> Outcome<Vec<String>> {
    let mut list = Vec::new();
    let items = evaluator.write(split, subject, &mut list).and_then(|()| {
        let items = json::items(json::utf8(&list)?)?;
        evaluator.meter.charge(items.len() * ITEM_COST, 0)?;
        Ok(items.into_iter().map(str::to_owned).collect())
    });
    items.map_err(|failure| failure.during("split"))
}

impl Fault {
    fn in_transform(failure: Failure) -> Self {
        Self::at("transform", failure)
    }

    fn at(stage: &'static str, failure: Failure) -> Self {
        let stage = if failure.code == "invalid_json" {
            "decode"
        } else {
            stage
        };
        Self { stage, failure }
    }
}
