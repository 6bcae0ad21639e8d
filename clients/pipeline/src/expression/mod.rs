//! Compiles CEL expressions and evaluates them on records.

#![expect(
    clippy::wildcard_enum_match_arm,
    reason = "CEL has many kinds of values, and each function takes a few"
)]

mod analysis;
mod functions;
pub(crate) mod json;

use std::collections::HashMap;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, LazyLock, Mutex};

use bytes::Bytes;
use cel::common::ast::{EntryExpr, Expr};
use cel::{Context, Env, ExecutionError, IdedExpr, Program, Value};

use self::analysis::Needs;
pub(crate) use self::functions::{Lookups, Secrets};
use self::json::Document;
use crate::failure::{Failure, Outcome};
use crate::limits::{EXPRESSION_BYTES_MAX, PARSER_STACK_BYTES};
use crate::record::{Partition, Record};

static ENV: LazyLock<Arc<Env>> = LazyLock::new(|| {
    let mut env = Env::stdlib();
    let added = [
        env.add_extension(cel::extensions::strings),
        env.add_extension(cel::extensions::lists),
        env.add_extension(cel::extensions::math),
    ];
    assert!(added.iter().all(Result::is_ok), "CEL's extensions conflict");
    Arc::new(env)
});

/// An expression whose variables and functions all exist.
pub(crate) struct Expression {
    pub(crate) text: String,
    program: Program,
    needs: Needs,
}

/// The record that expressions see. Its value is parsed once, and only if one reads it.
pub(crate) struct Subject<'a> {
    pub(crate) partition: &'a Partition,
    pub(crate) record: &'a Record,
    pub(crate) document: Document<'a>,
}

/// Evaluates expressions for one task.
pub(crate) struct Evaluator {
    root: Context<'static, 'static>,
    pub(crate) lookups: Arc<Mutex<Lookups>>,
}

impl Expression {
    pub(crate) fn compile(text: &str, secrets: &[&str]) -> Result<Self, String> {
        if text.len() > EXPRESSION_BYTES_MAX {
            return Err(format!(
                "an expression has at most {EXPRESSION_BYTES_MAX} bytes"
            ));
        }
        let compiled = std::thread::scope(|scope| {
            let thread = std::thread::Builder::new().stack_size(PARSER_STACK_BYTES);
            thread
                .spawn_scoped(scope, || Self::parse(text, secrets))
                .ok()?
                .join()
                .ok()
        });
        compiled.unwrap_or_else(|| Err("this is not a CEL expression".to_owned()))
    }

    fn parse(text: &str, secrets: &[&str]) -> Result<Self, String> {
        let program = ENV.compile(text).map_err(|errors| {
            let first = errors.errors.first();
            let (column, why) = first.map_or((0, ""), |error| (error.pos.1, error.msg.as_str()));
            let why = why.split(" expecting {").next().unwrap_or_default();
            format!("the expression is faulty at its character {column}: {why}")
        })?;
        let needs = Needs::of(program.expression(), secrets)?;
        Ok(Self {
            text: text.to_owned(),
            program,
            needs,
        })
    }

    pub(crate) fn calls(&self, function: &str) -> bool {
        self.needs.functions.contains(function)
    }

    pub(crate) fn looks_up(&self) -> bool {
        self.calls("cache") || self.calls("counter")
    }

    pub(crate) fn reads_value(&self) -> bool {
        self.needs.variables.contains("value")
            || self.needs.variables.contains("raw")
            || !self.needs.fields.is_empty()
    }
}

impl<'a> Subject<'a> {
    pub(crate) fn new(partition: &'a Partition, record: &'a Record) -> Self {
        Self {
            partition,
            record,
            document: Document::new(record.value.as_deref()),
        }
    }

    fn variable(&self, name: &str) -> Outcome<Option<Value>> {
        let record = self.record;
        Ok(match name {
            "value" if record.value.is_some() => Some(json::parse(self.document.text()?)?),
            "raw" => record.value.as_ref().map(|value| value.to_vec().into()),
            "key" => Some(text_or_bytes(record.key.as_deref())),
            "headers" => {
                let named = |(name, value): &(Bytes, Option<Bytes>)| {
                    (
                        String::from_utf8_lossy(name).into_owned(),
                        text_or_bytes(value.as_deref()),
                    )
                };
                Some(
                    record
                        .headers
                        .iter()
                        .map(named)
                        .collect::<HashMap<_, _>>()
                        .into(),
                )
            }
            "topic" => Some(self.partition.topic.as_ref().into()),
            "partition" => Some(Value::Int(self.partition.index.into())),
            "offset" => Some(Value::Int(record.offset.cast_signed())),
            "time" => Some(
                record
                    .timestamp_ms
                    .and_then(functions::time_of_ms)
                    .unwrap_or(Value::Null),
            ),
            _ => None,
        })
    }
}

impl Evaluator {
    pub(crate) fn new(secrets: &Arc<Secrets>) -> Self {
        let lookups = Arc::default();
        let mut root = Context::with_env(ENV.clone());
        functions::add(&mut root, secrets, &lookups);
        Self { root, lookups }
    }

    pub(crate) fn value(&self, expression: &Expression, subject: &Subject<'_>) -> Outcome<Value> {
        self.part(expression, expression.program.expression(), subject)
    }

    pub(crate) fn is_true(&self, expression: &Expression, subject: &Subject<'_>) -> Outcome<bool> {
        match self.value(expression, subject)? {
            Value::Bool(result) => Ok(result),
            other => Err(wrong_type(&other, "true or false")),
        }
    }

    /// The result as a key or a header: text and bytes as they are, null as none, anything else as JSON.
    pub(crate) fn bytes(
        &self,
        expression: &Expression,
        subject: &Subject<'_>,
    ) -> Outcome<Option<Bytes>> {
        // A number keeps its digits, so that long ids stay distinct.
        let copied = copied_field(expression.program.expression(), subject);
        if let Some(text) = copied.filter(|text| !text.starts_with(['"', 'n'])) {
            return Ok(Some(text.to_owned().into()));
        }
        match self.value(expression, subject)? {
            Value::Null => Ok(None),
            other => Ok(Some(functions::bytes_of(&other)?.into())),
        }
    }

    pub(crate) fn time_ms(&self, expression: &Expression, subject: &Subject<'_>) -> Outcome<i64> {
        match self.value(expression, subject)? {
            Value::Int(ms) if ms >= 0 => Ok(ms),
            Value::Timestamp(time) if time.timestamp_millis() >= 0 => Ok(time.timestamp_millis()),
            other => Err(wrong_type(
                &other,
                "a time or Unix milliseconds, from 1970 on",
            )),
        }
    }

    /// The result as a whole value: bytes as they are, anything else as JSON.
    pub(crate) fn whole(&self, expression: &Expression, subject: &Subject<'_>) -> Outcome<Vec<u8>> {
        let (mut out, root) = (Vec::new(), expression.program.expression());
        if !self.copy(expression, root, subject, &mut out)? {
            match self.value(expression, subject)? {
                Value::Bytes(bytes) => return Ok(Arc::unwrap_or_clone(bytes)),
                other => json::write(&other, &mut out)?,
            }
        }
        Ok(out)
    }

    /// Appends the result as JSON.
    pub(crate) fn write(
        &self,
        expression: &Expression,
        subject: &Subject<'_>,
        out: &mut Vec<u8>,
    ) -> Outcome {
        self.write_part(expression, expression.program.expression(), subject, out)
    }

    fn write_part(
        &self,
        expression: &Expression,
        part: &IdedExpr,
        subject: &Subject<'_>,
        out: &mut Vec<u8>,
    ) -> Outcome {
        if !self.copy(expression, part, subject, out)? {
            json::write(&self.part(expression, part, subject)?, out)?;
        }
        Ok(())
    }

    /// Appends a plain field byte for byte, or a map literal in its written order. Returns `false` for anything else.
    fn copy(
        &self,
        expression: &Expression,
        part: &IdedExpr,
        subject: &Subject<'_>,
        out: &mut Vec<u8>,
    ) -> Outcome<bool> {
        if let Some(text) = copied_field(part, subject) {
            out.extend_from_slice(text.as_bytes());
            return Ok(true);
        }
        let Expr::Map(map) = &part.expr else {
            return Ok(false);
        };
        let entries = map.entries.iter().map(|entry| match &entry.expr {
            EntryExpr::MapEntry(entry) if !entry.optional => {
                Some((analysis::literal(&entry.key)?, &entry.value))
            }
            _ => None,
        });
        let Some(entries) = entries.collect::<Option<Vec<_>>>() else {
            return Ok(false);
        };
        json::write_object(entries, out, |part, out| {
            self.write_part(expression, part, subject, out)
        })?;
        Ok(true)
    }

    fn part(
        &self,
        expression: &Expression,
        part: &IdedExpr,
        subject: &Subject<'_>,
    ) -> Outcome<Value> {
        let needs = &expression.needs;
        let mut scope = self.root.new_inner_scope();
        for name in &needs.variables {
            if let Some(value) = subject.variable(name)? {
                scope.add_variable_from_value(name.as_str(), value);
            }
        }
        if !needs.fields.is_empty()
            && !needs.variables.contains("value")
            && subject.record.value.is_some()
        {
            scope.add_variable_from_value("value", subject.document.with_fields(&needs.fields)?);
        }
        let result = catch_unwind(AssertUnwindSafe(|| scope.resolve(part)));
        result
            .map_err(|_| {
                Failure::rejected(
                    "expression_failed",
                    "the expression cannot handle this record",
                )
            })?
            .map_err(explain)
    }
}

fn copied_field<'a>(part: &IdedExpr, subject: &Subject<'a>) -> Option<&'a str> {
    subject.document.field(&analysis::path(part)?)
}

fn text_or_bytes(bytes: Option<&[u8]>) -> Value {
    bytes.map_or(Value::Null, |bytes| {
        std::str::from_utf8(bytes).map_or_else(|_| bytes.to_vec().into(), Value::from)
    })
}

fn wrong_type(value: &Value, wanted: &str) -> Failure {
    Failure::rejected(
        "wrong_type",
        format!(
            "the result is of type {}, and must be {wanted}",
            value.type_of()
        ),
    )
}

/// The library's messages quote values, so ours name only types.
fn explain(error: ExecutionError) -> Failure {
    let (code, message) = match error {
        ExecutionError::NoSuchKey(key) => ("no_such_key", format!("there is no field `{key}`")),
        ExecutionError::UndeclaredReference(name) if matches!(name.as_str(), "value" | "raw") => {
            ("tombstone", "the record has no value".to_owned())
        }
        ExecutionError::UndeclaredReference(name) => (
            "wrong_type",
            format!("`{name}` does not take these arguments"),
        ),
        ExecutionError::NoSuchOverload(_) | ExecutionError::UnexpectedType { .. } => {
            ("wrong_type", error.to_string())
        }
        ExecutionError::ValuesNotComparable(a, b) => (
            "wrong_type",
            format!("cannot compare {} with {}", a.type_of(), b.type_of()),
        ),
        ExecutionError::UnsupportedBinaryOperator(operator, a, b) => (
            "wrong_type",
            format!("cannot {operator} {} and {}", a.type_of(), b.type_of()),
        ),
        ExecutionError::FunctionError { function, message }
            if functions::arity(&function).is_some() =>
        {
            ("function_failed", format!("{function}(): {message}"))
        }
        ExecutionError::FunctionError { function, .. } => (
            "function_failed",
            format!("{function}() cannot use its argument"),
        ),
        ExecutionError::DivisionByZero(_) | ExecutionError::RemainderByZero(_) => {
            ("division_by_zero", "division by zero".to_owned())
        }
        ExecutionError::Overflow(..) => ("overflow", "a number is out of range".to_owned()),
        ExecutionError::IndexOutOfBounds(_) => (
            "no_such_index",
            "an index is past the end of its list".to_owned(),
        ),
        _ => ("wrong_type", "an operand has the wrong type".to_owned()),
    };
    Failure::rejected(code, message)
}
