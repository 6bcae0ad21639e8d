//! Checks the named arguments of a call and turns them into the client's types.

use std::borrow::Cow;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use felix_client::{Record, Start};

use crate::failure::{Failure, Outcome};
use crate::value::Value;

/// The largest integer that a JavaScript `number` holds exactly.
const EXACT_MAX: f64 = 9_007_199_254_740_991.0;

/// The longest duration in seconds. It is about 300 years, which is too short to overflow any
/// clock.
const SECONDS_MAX: f64 = 1e10;

/// Named arguments. Each can be taken once, and null counts as absent.
#[derive(Debug)]
pub(crate) struct Args(Vec<(Cow<'static, str>, Value)>);

impl Args {
    pub(crate) fn optional<T: FromValue>(&mut self, name: &str) -> Outcome<Option<T>> {
        let value = self.take(name);
        Option::from_value(value, name)
    }

    pub(crate) fn required<T: FromValue>(&mut self, name: &str) -> Outcome<T> {
        T::from_value(self.take(name), name)
    }

    pub(crate) fn or_default<T: FromValue + Default>(&mut self, name: &str) -> Outcome<T> {
        Ok(self.optional(name)?.unwrap_or_default())
    }

    /// Whether a flag is true. It can still be taken afterwards.
    pub(crate) fn is_set(&self, name: &str) -> bool {
        let mut fields = self.0.iter();
        fields.any(|(field, value)| field == name && *value == Value::Bool(true))
    }

    pub(crate) fn text(&mut self, name: &str) -> Outcome<String> {
        self.required(name)
    }

    pub(crate) fn bytes(&mut self, name: &str) -> Outcome<Bytes> {
        self.required(name)
    }

    /// Applies a builder's method if the argument is present.
    pub(crate) fn apply<B, T: FromValue>(
        &mut self,
        builder: B,
        name: &str,
        method: impl FnOnce(B, T) -> B,
    ) -> Outcome<B> {
        Ok(match self.optional(name)? {
            Some(value) => method(builder, value),
            None => builder,
        })
    }

    /// Takes the `key` and `headers` arguments, and returns a function that adds them to a record.
    pub(crate) fn envelope(&mut self) -> Outcome<impl Fn(Record) -> Record + use<>> {
        let key: Option<Bytes> = self.optional("key")?;
        let headers: Vec<(Bytes, Option<Bytes>)> = self.or_default("headers")?;
        Ok(move |mut record: Record| {
            if let Some(key) = &key {
                record = record.key(key.clone());
            }
            for (name, value) in headers.iter().cloned() {
                record = match value {
                    Some(value) => record.header(name, value),
                    None => record.null_header(name),
                };
            }
            record
        })
    }

    pub(crate) fn record(&mut self) -> Outcome<Record> {
        Ok(self.envelope()?(Record::new(self.bytes("payload")?)))
    }

    fn take(&mut self, name: &str) -> Value {
        let found = self.0.iter_mut().find(|(field, _)| field == name);
        found.map_or(Value::Null, |(_, value)| std::mem::take(value))
    }
}

/// A type that an argument can have. `name` is for the error message.
pub(crate) trait FromValue: Sized {
    fn from_value(value: Value, name: &str) -> Outcome<Self>;
}

fn expected<T>(name: &str, what: &str) -> Outcome<T> {
    Err(Failure::wrong_type(format!("{name} must be {what}")))
}

fn out_of_range(name: &str, value: impl std::fmt::Display) -> Failure {
    Failure::wrong_value(format!("{name} is out of range: {value}"))
}

impl FromValue for Args {
    fn from_value(value: Value, name: &str) -> Outcome<Self> {
        let Value::Map(fields) = value else {
            return expected(name, "named fields");
        };
        Ok(Self(fields))
    }
}

impl FromValue for bool {
    fn from_value(value: Value, name: &str) -> Outcome<Self> {
        let Value::Bool(flag) = value else {
            return expected(name, "true or false");
        };
        Ok(flag)
    }
}

impl FromValue for String {
    fn from_value(value: Value, name: &str) -> Outcome<Self> {
        let Value::Text(text) = value else {
            return expected(name, "a string");
        };
        Ok(text)
    }
}

impl FromValue for Bytes {
    fn from_value(value: Value, name: &str) -> Outcome<Self> {
        if let Value::Bytes(bytes) = value {
            return Ok(bytes);
        }
        let text = String::from_value(value, name);
        text.map(Self::from)
            .or_else(|_| expected(name, "bytes or a string"))
    }
}

fn integer(value: &Value, name: &str) -> Outcome<i128> {
    if let Value::Long(number) = *value {
        return Ok(number);
    }
    if let Value::Float(number) = *value
        && number.fract() == 0.0
    {
        let exact = (number.abs() <= EXACT_MAX).then_some(number as i128);
        return exact.ok_or_else(|| out_of_range(name, "it is too large to be exact"));
    }
    expected(name, "an integer")
}

macro_rules! integers {
    ($($integer:ty),*) => {$(
        impl FromValue for $integer {
            fn from_value(value: Value, name: &str) -> Outcome<Self> {
                let number = integer(&value, name)?;
                Self::try_from(number).map_err(|_| out_of_range(name, number))
            }
        }
    )*};
}

integers!(u32, u64, i64, usize);

/// A duration is passed as a number of seconds, or as a map with `seconds`, which no other argument mistakes for a number.
impl FromValue for Duration {
    fn from_value(value: Value, name: &str) -> Outcome<Self> {
        if let Value::Map(fields) = value {
            return Self::from_value(Args(fields).take("seconds"), name);
        }
        let seconds = if let Value::Float(seconds) = value {
            seconds
        } else {
            integer(&value, name).or_else(|_| expected(name, "a number"))? as f64
        };
        if !(0.0..=SECONDS_MAX).contains(&seconds) {
            return Err(out_of_range(name, format!("{seconds} s")));
        }
        Ok(Self::from_micros((seconds * 1e6).round() as u64))
    }
}

/// A time is passed as seconds since 1970.
impl FromValue for SystemTime {
    fn from_value(value: Value, name: &str) -> Outcome<Self> {
        Ok(Self::UNIX_EPOCH + Duration::from_value(value, name)?)
    }
}

/// `latest`, `earliest`, an offset, or a map with a `time`.
impl FromValue for Start {
    fn from_value(value: Value, name: &str) -> Outcome<Self> {
        if let Value::Text(word) = &value {
            return match word.as_str() {
                "latest" => Ok(Self::Latest),
                "earliest" => Ok(Self::Earliest),
                _ => Err(Failure::wrong_value(format!(
                    "{name} is {word:?}, but must be \"latest\", \"earliest\", an offset or a time"
                ))),
            };
        }
        if let Value::Map(fields) = value {
            let time = Args(fields).take("time");
            if matches!(time, Value::Null) {
                return expected(name, "\"latest\", \"earliest\", an offset or a time");
            }
            return SystemTime::from_value(time, name).map(Self::Time);
        }
        u64::from_value(value, name).map(Self::Offset)
    }
}

impl<T: FromValue> FromValue for Option<T> {
    fn from_value(value: Value, name: &str) -> Outcome<Self> {
        if matches!(value, Value::Null) {
            return Ok(None);
        }
        T::from_value(value, name).map(Some)
    }
}

impl<T: FromValue> FromValue for Vec<T> {
    fn from_value(value: Value, name: &str) -> Outcome<Self> {
        let Value::List(items) = value else {
            return expected(name, "a list");
        };
        let items = items.into_iter();
        items.map(|item| T::from_value(item, name)).collect()
    }
}

impl<A: FromValue, B: FromValue> FromValue for (A, B) {
    fn from_value(value: Value, name: &str) -> Outcome<Self> {
        if let Value::List(items) = value
            && let Ok([a, b]) = <[Value; 2]>::try_from(items)
        {
            return Ok((A::from_value(a, name)?, B::from_value(b, name)?));
        }
        expected(name, "a list of pairs")
    }
}
