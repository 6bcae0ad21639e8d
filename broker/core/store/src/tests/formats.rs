//! Key files, sealed objects and pieces.

use felix_model::Offset;

use super::{batch, entry, keys, piece};
use crate::{ErrorKind, Keys, PIECE_BYTES, PieceBuilder, key_of, verify_piece};

#[test]
fn a_bad_key_file_is_refused_without_quoting_it() {
    let short = "abc".repeat(21);
    for text in ["", "# only a comment", &short, &"abcd".repeat(17)] {
        let error = Keys::parse(text).unwrap_err();
        assert!(!error.to_string().contains("abc"), "{error}");
    }
}

#[test]
fn an_older_key_still_decrypts_and_an_absent_one_is_named() {
    let sealed = keys("a").seal("name", b"secret").unwrap();
    assert!(!sealed.windows(6).any(|it| it == b"secret"));
    assert_eq!(keys("ba").unseal("name", &sealed).unwrap(), "secret");
    let id = key_of("name", &sealed).unwrap().unwrap();
    for other in [keys("b"), Keys::default()] {
        let error = other.unseal("name", &sealed).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::WrongKey);
        assert!(error.to_string().contains(&id));
    }
}

#[test]
fn a_name_that_is_used_again_gets_another_key() {
    let seal = || keys("a").seal("name", &[0; 16]).unwrap().slice(..16);
    assert_ne!(seal(), seal());
}

#[test]
fn a_renamed_changed_or_shortened_object_is_damaged() {
    for keys in [Keys::default(), keys("a")] {
        let object = piece(&keys, "name", 5..8, 10).bytes;
        let verify = |name, bytes: &[u8]| verify_piece(&keys, name, bytes).map_err(|it| it.kind());
        assert_eq!(verify("name", &object), Ok(Offset(5)..Offset(8)));
        assert_eq!(verify("other", &object), Err(ErrorKind::Damaged));
        for position in 0..object.len() {
            let mut changed = object.to_vec();
            changed[position] ^= 1;
            for bad in [&changed[..], &object[..position], &object[position + 1..]] {
                assert_eq!(verify("name", bad), Err(ErrorKind::Damaged));
            }
        }
    }
}

#[test]
fn a_piece_refuses_a_batch_that_is_damaged_out_of_order_or_too_large() {
    let mut builder = PieceBuilder::new(&Keys::default(), "name").unwrap();
    assert!(builder.has_room(PIECE_BYTES + 1));
    builder.push(&batch(5, 0, 10), false).unwrap();
    assert!(!builder.has_room(PIECE_BYTES));
    let mut damaged = batch(6, 0, 10).to_vec();
    damaged[70] ^= 1;
    assert!(builder.push(&damaged.into(), false).is_err());
    assert!(builder.push(&batch(5, 0, 10), false).is_err());
    assert_eq!(builder.finish().unwrap().offsets, Offset(5)..Offset(6));
}

#[test]
fn no_damaged_input_causes_a_panic() {
    let object = piece(&Keys::default(), "name", 0..3, 10).bytes;
    let (block, footer) = object[..object.len() - 38].split_at(3 * batch(0, 0, 10).len());
    // The fuzz target writes the format by hand, so this also fails if the format changes.
    let by_hand = entry::piece(block.to_vec(), footer);
    assert!(verify_piece(&Keys::default(), "name", &by_hand).is_ok());
    let footer = [&(block.len() as u16).to_be_bytes()[..], footer].concat();
    for seed in [&object[..], block, &footer] {
        for position in 0..seed.len() {
            entry::store(&seed[..position]);
            for byte in [0, 1, 0x7f, 0x80, 0xff] {
                let mut changed = seed.to_vec();
                changed[position] = byte;
                entry::store(&changed);
            }
        }
    }
}

#[test]
fn a_key_file_saved_on_windows_works_or_names_its_encoding() {
    let key = "0f".repeat(32);
    let saved = Keys::parse(&format!("\u{feff}{key}\r\n")).unwrap();
    assert_eq!(saved.ids(), Keys::parse(&key).unwrap().ids());
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(file.path(), b"\xff\xfe0\0f\0").unwrap();
    let error = Keys::load(file.path()).unwrap_err().to_string();
    assert!(error.contains("UTF-16"), "{error}");
}
