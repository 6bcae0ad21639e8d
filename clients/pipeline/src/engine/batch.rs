//! Decodes a batch of records, applies the steps of each destination, and encodes the results.

use crate::config::Destination;
use crate::expression::{BYTES_PER_OPERATION, Evaluator, Subject};
use crate::failure::Outcome;
use crate::limits::{LOOKUP_ROUNDS_MAX, SLICE_COST};
use crate::record::{Partition, Record};
use crate::schema::Fields;
use crate::schema::framing::Schemas;
use crate::sink::Lookup;
use crate::transform::{Fault, Transformed};

/// The cost charged for a record that cannot be decoded. Even a small record can be slow to fail, so the cost is set
/// high enough that a task pauses to deliver its results after at most 100 such records.
const FAILED_DECODE_COST: u64 = SLICE_COST / 100;

/// Transforms the records of one partition.
pub(crate) struct Transformer<'a> {
    pub(crate) destinations: &'a [Destination],
    pub(crate) evaluator: &'a Evaluator,
    pub(crate) lookup: Option<&'a dyn Lookup>,
    pub(crate) schemas: &'a Schemas<'a>,
    pub(crate) partition: &'a Partition,
}

impl Transformer<'_> {
    /// Returns the output of each destination for each record. Fails only if a lookup cannot be answered.
    ///
    /// Stops early once the total cost reaches [`SLICE_COST`]. The remaining records then get no results.
    pub(crate) async fn transform(&self, mut batch: &[Record]) -> Outcome<Vec<Vec<Transformed>>> {
        let lookups = &self.evaluator.lookups;
        lookups.lock().known.clear();
        let mut round = 0;
        let fields = self.fields();
        loop {
            let mut outputs: Vec<Vec<Transformed>> = self
                .destinations
                .iter()
                .map(|_| Vec::with_capacity(batch.len()))
                .collect();
            let mut count = 0;
            let mut spent = 0_u64;
            for record in batch {
                spent =
                    spent.saturating_add(self.add_outputs(record, fields.as_ref(), &mut outputs));
                count += 1;
                if spent >= SLICE_COST {
                    break;
                }
            }
            (batch, _) = batch.split_at(count);
            let wanted = std::mem::take(&mut lookups.lock().wanted);
            let lookup = self.lookup;
            let Some(lookup) = lookup.filter(|_| !wanted.is_empty() && round < LOOKUP_ROUNDS_MAX)
            else {
                return Ok(outputs);
            };
            round += 1;
            for (table, keys) in wanted {
                let keys: Vec<String> = keys.into_iter().collect();
                let values = lookup.get(&table, &keys).await?;
                lookups
                    .lock()
                    .known
                    .extend(keys.into_iter().map(|key| (table.clone(), key)).zip(values));
            }
        }
    }

    /// The top-level fields of a value that the destinations read. `None` if any destination needs the whole value.
    fn fields(&self) -> Option<Fields<'_>> {
        let mut fields = Fields::new();
        for Destination {
            transform,
            encoders,
            ..
        } in self.destinations
        {
            // An encoder without a fixed schema needs the whole decoded value: it compares the output with that value,
            // and reuses the source's bytes if they are equal.
            if transform.value.is_none() || encoders.iter().any(|encoder| encoder.fixed.is_none()) {
                return None;
            }
            for (_, expression) in transform.expressions() {
                fields.extend(expression.fields()?);
            }
        }
        Some(fields)
    }

    /// Appends one result for each destination, and returns their cost.
    fn add_outputs(
        &self,
        source: &Record,
        fields: Option<&Fields<'_>>,
        outputs: &mut [Vec<Transformed>],
    ) -> u64 {
        let decoded = match self.schemas.decode(source, fields) {
            Ok(decoded) => decoded,
            Err(failure) => {
                let stage = "decode";
                for outputs in outputs {
                    outputs.push(Err(Fault {
                        stage,
                        failure: failure.clone(),
                    }));
                }
                return FAILED_DECODE_COST;
            }
        };
        let growth = decoded.bytes().saturating_sub(source.bytes());
        let mut spent = growth as u64 / BYTES_PER_OPERATION;
        let subject = Subject::new(self.partition, &decoded);
        for (destination, outputs) in self.destinations.iter().zip(outputs) {
            let (output, cost) = destination.transform.apply(self.evaluator, &subject);
            outputs.push(output.and_then(|mut records| {
                for record in &mut records {
                    self.schemas
                        .encode(&destination.encoders, source, &decoded, record)
                        .map_err(|failure| Fault {
                            stage: "encode",
                            failure,
                        })?;
                }
                Ok(records)
            }));
            spent = spent.saturating_add(cost);
        }
        spent
    }
}
