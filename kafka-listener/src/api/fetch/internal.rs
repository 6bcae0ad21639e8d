//! Hides Felix's own control records. Kafka writes none but transactions' markers, and some clients hand any other to the
//! application as a message.

use bytes::Bytes;
use felix_client::raw::Pieces;
use felix_model::transaction::{emptied, is_marker};
use felix_model::{BatchHeader, HEADER_BYTES};

/// Replaces each control batch that is not a marker by an empty data batch with the same offsets.
pub(super) fn hide(mut batches: Pieces) -> Pieces {
    if is_only_data(batches.clone()) {
        return batches;
    }
    let mut shown = Vec::new();
    while !batches.is_empty() {
        let head = batches.split_to(HEADER_BYTES).joined();
        let Ok(header) = BatchHeader::parse(&head) else {
            shown.push(head);
            break;
        };
        let body = batches.split_to(header.total_bytes().saturating_sub(HEADER_BYTES));
        let pieces = std::iter::once(head).chain(body);
        if header.is_control() {
            let batch = pieces.collect::<Pieces>().joined();
            shown.push(if is_marker(&batch) {
                batch
            } else {
                emptied(&header)
            });
        } else {
            shown.extend(pieces);
        }
    }
    shown.into_iter().chain(batches).collect()
}

/// A quick look that leaves the pieces whole. It is `false` also if a header lies in two pieces.
fn is_only_data(batches: impl IntoIterator<Item = Bytes>) -> bool {
    let mut next = 0;
    for piece in batches {
        while let Some(rest @ [_, ..]) = piece.get(next..) {
            match BatchHeader::parse(rest) {
                Ok(header) if !header.is_control() => next += header.total_bytes(),
                Ok(_) | Err(_) => return false,
            }
        }
        next -= piece.len();
    }
    true
}

#[cfg(test)]
mod tests {
    use felix_model::transaction::{
        Control, IdHash, Outcome, ProducerEpoch, Stamp, Step, placeholder,
    };
    use felix_model::{
        BatchBuilder, BatchOptions, Generation, Offset, ProducerId, ShardIndex, patch,
    };

    use super::*;

    fn data(offset: u64) -> Bytes {
        let mut builder = BatchBuilder::new(BatchOptions::default());
        for _ in 0..3 {
            builder.push(5, None, Some(b"value"), &[]).unwrap();
        }
        let mut batch = builder.finish().unwrap();
        patch(&mut batch, Offset(offset), Generation(2));
        batch.freeze()
    }

    fn control(step: Step) -> Bytes {
        let stamp = Stamp {
            generation: Generation(1),
            end: Offset(1),
        };
        let control = Control {
            producer: ProducerEpoch {
                id: ProducerId(7),
                epoch: 0,
            },
            coordinator: ShardIndex(0),
            number: stamp,
            position: stamp,
            step,
        };
        control.batch(5).unwrap().freeze()
    }

    #[test]
    fn only_data_and_markers_are_sent_wherever_the_pieces_end() {
        let begin = control(Step::Begin {
            id: IdHash([0; 16]),
            timeout_ms: 1,
        });
        let marker = control(Step::Marker(Outcome::Abort));
        let own = placeholder(&BatchHeader::parse(&data(4)).unwrap())
            .unwrap()
            .freeze();
        let empty = |batch: &Bytes| emptied(&BatchHeader::parse(batch).unwrap());
        let expected = [data(1), empty(&begin), empty(&own), marker.clone(), data(8)].concat();
        let stored = Bytes::from([data(1), begin, own.clone(), marker, data(8)].concat());
        for end in 0..stored.len() {
            let pieces = [stored.slice(..end), stored.slice(end..)]
                .into_iter()
                .collect();
            assert_eq!(hide(pieces).joined(), expected, "{end}");
        }
        let header = felix_model::verify_checksum(&empty(&own)).unwrap();
        let offsets = header.base()..header.next_offset();
        assert_eq!((offsets, header.record_count), (Offset(4)..Offset(7), 0));
        assert_eq!((header.attributes, header.leader_epoch), (0, 2));
    }
}
