//! Hides Felix's own control records. Kafka writes none but transactions' markers, and some clients hand any other to the
//! application as a message.

use bytes::Bytes;
use felix_client::raw::Pieces;
use felix_model::transaction::{emptied, is_marker};
use felix_model::{BatchHeader, HEADER_BYTES};

/// Replaces each control batch that is not a marker by an empty data batch with the same offsets. Neighbours become one
/// batch, because kafka-go misreads what follows two empty ones.
pub(super) fn hide(mut batches: Pieces) -> Pieces {
    if is_only_data(batches.clone()) {
        return batches;
    }
    let mut shown = Vec::new();
    // The header of the last piece, if that is an empty batch.
    let mut empty = None;
    while !batches.is_empty() {
        let head = batches.split_to(HEADER_BYTES).joined();
        let Ok(header) = BatchHeader::parse(&head) else {
            shown.push(head);
            break;
        };
        let body = batches.split_to(header.total_bytes().saturating_sub(HEADER_BYTES));
        let pieces = std::iter::once(head).chain(body);
        let before = empty.take();
        if !header.is_control() {
            shown.extend(pieces);
            continue;
        }
        let batch = pieces.collect::<Pieces>().joined();
        if is_marker(&batch) {
            shown.push(batch);
            continue;
        }
        let both = before.and_then(|before| spanning(&before, &header));
        shown.truncate(shown.len() - usize::from(both.is_some()));
        shown.push(emptied(empty.insert(both.unwrap_or(header))));
    }
    shown.into_iter().chain(batches).collect()
}

/// The offset after `batches`, if they are just one empty batch.
pub(super) fn end_of_empty(batches: &Pieces) -> Option<i64> {
    let head = (batches.len() == HEADER_BYTES).then(|| batches.clone().joined())?;
    BatchHeader::parse(&head)
        .ok()?
        .next_offset()
        .0
        .try_into()
        .ok()
}

/// A header for the offsets of both batches, unless there are too many.
fn spanning(first: &BatchHeader, last: &BatchHeader) -> Option<BatchHeader> {
    let between = i32::try_from(last.base_offset - first.base_offset).ok()?;
    Some(BatchHeader {
        base_offset: first.base_offset,
        last_offset_delta: between.checked_add(last.last_offset_delta)?,
        ..*last
    })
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
        // The `Begin` is at offset 0, so it and its neighbour end where that one does.
        let both = empty(&own);
        let both = emptied(&BatchHeader {
            base_offset: 0,
            last_offset_delta: 6,
            ..BatchHeader::parse(&both).unwrap()
        });
        let expected = [data(1), both, marker.clone(), empty(&own), data(8)].concat();
        let stored = [data(1), begin, own.clone(), marker, own.clone(), data(8)];
        let stored = Bytes::from(stored.concat());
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
