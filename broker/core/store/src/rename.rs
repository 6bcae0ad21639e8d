//! Seals an object again under another name, because its checksum and its key depend on its name.

use bytes::Bytes;

use crate::envelope::key_of;
use crate::error::{Result, StoreError};
use crate::keys::Keys;
use crate::piece::{Footer, PieceBuilder, batches};

impl Keys {
    /// Checks the piece or sealed object `from`, and returns it as `to` must be stored. It keeps its size, which its
    /// manifest lists. So it is encrypted only if it was, and then with the current key.
    pub fn rename(&self, from: &str, to: &str, object: &[u8]) -> Result<Bytes> {
        let none = Self::default();
        let keys = key_of(from, object)?.map_or(&none, |_| self);
        let renamed = match from.ends_with(".piece") {
            true => rename_piece(keys, from, to, object)?,
            false => keys.seal(to, &keys.unseal(from, object)?)?,
        };
        match renamed.len() == object.len() {
            true => Ok(renamed),
            false => Err(StoreError::damaged(
                from,
                "it is not laid out as a broker writes it",
            )),
        }
    }
}

fn rename_piece(keys: &Keys, from: &str, to: &str, object: &[u8]) -> Result<Bytes> {
    let footer = Footer::parse(keys, from, object, object.len() as u64)?;
    let mut renamed = PieceBuilder::new(keys, to)?;
    for block in &footer.blocks {
        for (header, batch) in batches(footer.open_block_of(object, block)?) {
            let pushed = renamed.push(&batch, footer.is_aborted(header.base()));
            pushed.map_err(|why| StoreError::damaged(from, why))?;
        }
        renamed.close_block()?;
    }
    Ok(renamed.finish()?.bytes)
}

#[cfg(test)]
mod tests {
    use felix_model::{BatchBuilder, BatchOptions, Generation, Offset, patch};

    use super::*;
    use crate::{ErrorKind, verify_piece};

    /// A piece of several blocks, whose odd offsets are aborted.
    fn piece(keys: &Keys, name: &str) -> Bytes {
        let mut builder = PieceBuilder::new(keys, name).unwrap();
        for offset in 0..6 {
            let mut batch = BatchBuilder::new(BatchOptions::default());
            batch.push(1, None, Some(&vec![7; 100_000]), &[]).unwrap();
            let mut batch = batch.finish().unwrap();
            patch(&mut batch, Offset(offset), Generation(1));
            builder.push(&batch.freeze(), offset % 2 == 1).unwrap();
        }
        builder.finish().unwrap().bytes
    }

    #[test]
    fn a_renamed_object_keeps_its_contents_and_opens_only_under_its_new_name() {
        let key = Keys::parse(&"ab".repeat(32)).unwrap();
        for written_with in [&Keys::default(), &key] {
            let old = piece(written_with, "a.piece");
            let new = key.rename("a.piece", "b.piece", &old).unwrap();
            assert_eq!(
                verify_piece(written_with, "b.piece", &new).unwrap(),
                Offset(0)..Offset(6)
            );
            assert!(verify_piece(&key, "a.piece", &new).is_err());
            let footer = Footer::parse(&key, "b.piece", &new, new.len() as u64).unwrap();
            assert_eq!(
                [2, 3].map(|it| footer.is_aborted(Offset(it))),
                [false, true]
            );

            let sealed = written_with.seal("a.manifest", b"list").unwrap();
            let renamed = key.rename("a.manifest", "b.manifest", &sealed).unwrap();
            assert_eq!(written_with.unseal("b.manifest", renamed).unwrap(), "list");
        }
    }

    #[test]
    fn a_damaged_piece_or_one_without_its_key_is_not_renamed() {
        let key = Keys::parse(&"ab".repeat(32)).unwrap();
        let mut object = piece(&key, "a.piece").to_vec();
        let refusal = |keys: &Keys, object: &[u8]| {
            keys.rename("a.piece", "b.piece", object)
                .unwrap_err()
                .kind()
        };
        assert_eq!(refusal(&Keys::default(), &object), ErrorKind::WrongKey);
        object[100] ^= 1;
        assert_eq!(refusal(&key, &object), ErrorKind::Damaged);
    }
}
