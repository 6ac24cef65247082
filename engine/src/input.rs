//! Reads what a user gives to a program: files, standard input and variables, each up to a limit.
//!
//! Uses [`coordproto::input`] to decode them. The caller adds the file's name to an error. Tests: in this file.

use std::env::VarError;
use std::fs::File;
use std::io::{self, ErrorKind, Read};
use std::path::Path;

use coordproto::input::{self, UnreadableText, bytes};

/// The largest file with one value, such as a secret or a key.
pub const VALUE_BYTES_MAX: usize = 1 << 20;

/// The largest PEM file. A system's bundle of CAs can come close to 1 MiB.
pub const PEM_BYTES_MAX: usize = 8 << 20;

/// The bytes of a file, a pipe or a device.
///
/// # Errors
/// The system's error, or [`ErrorKind::FileTooLarge`] for more than `limit` bytes.
pub fn read(path: impl AsRef<Path>, limit: usize) -> io::Result<Vec<u8>> {
    let file = File::open(path)?;
    let metadata = file.metadata()?;
    if metadata.is_file() && metadata.len() > limit as u64 {
        let rule = format!("the file has {}, and the limit is {}", bytes(metadata.len()), bytes(limit as u64));
        return Err(io::Error::new(ErrorKind::FileTooLarge, rule));
    }
    read_up_to(file, limit)
}

/// The bytes of standard input.
///
/// # Errors
/// As [`read`].
pub fn stdin(limit: usize) -> io::Result<Vec<u8>> {
    read_up_to(io::stdin().lock(), limit)
}

/// The text of a file, as [`input::text`] decodes it.
///
/// # Errors
/// As [`read`], or [`ErrorKind::InvalidData`] with the place that is no text.
pub fn text(path: impl AsRef<Path>, limit: usize) -> io::Result<String> {
    Ok(input::text(&read(path, limit)?).map_err(invalid)?.into_owned())
}

/// The one value of a file, as [`input::value`] decodes it.
///
/// # Errors
/// As [`text`], with the limit [`VALUE_BYTES_MAX`].
pub fn value(path: impl AsRef<Path>) -> io::Result<String> {
    Ok(input::value(&read(path, VALUE_BYTES_MAX)?).map_err(invalid)?.into_owned())
}

/// The bytes of a PEM file.
///
/// # Errors
/// As [`read`], with the limit [`PEM_BYTES_MAX`]. [`ErrorKind::InvalidData`] for a byte order mark, because PEM parsers
/// skip the section after one without an error.
pub fn pem(path: impl AsRef<Path>) -> io::Result<Vec<u8>> {
    let saved = read(path, PEM_BYTES_MAX)?;
    let is_utf16 = matches!(saved[..], [0xff, 0xfe, ..] | [0xfe, 0xff, ..]);
    // Files that were joined have a mark each.
    if is_utf16 || String::from_utf8_lossy(&saved).contains('\u{feff}') {
        return Err(io::Error::new(ErrorKind::InvalidData, "it has a byte order mark; save it as UTF-8 without one"));
    }
    Ok(saved)
}

/// A variable of this process, [`input::trimmed`]. `None`: it is not set.
///
/// # Errors
/// [`ErrorKind::InvalidData`] for bytes that are not UTF-8. The error names the variable.
pub fn variable(name: &str) -> io::Result<Option<String>> {
    Ok(exact_variable(name)?.map(|text| input::trimmed(&text).to_owned()))
}

/// As [`variable`], with all of its text.
///
/// # Errors
/// As [`variable`].
pub fn exact_variable(name: &str) -> io::Result<Option<String>> {
    match std::env::var(name) {
        Ok(text) => Ok(Some(text)),
        Err(VarError::NotPresent) => Ok(None),
        Err(VarError::NotUnicode(_)) => {
            Err(io::Error::new(ErrorKind::InvalidData, format!("the variable {name} is not UTF-8; set it again")))
        }
    }
}

fn read_up_to(source: impl Read, limit: usize) -> io::Result<Vec<u8>> {
    let mut content = Vec::new();
    source.take((limit as u64).saturating_add(1)).read_to_end(&mut content)?;
    if content.len() > limit {
        let rule = format!("the input is larger than the limit of {}", bytes(limit as u64));
        return Err(io::Error::new(ErrorKind::FileTooLarge, rule));
    }
    Ok(content)
}

fn invalid(error: UnreadableText) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, error)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn file_past_the_limit_is_refused_with_both_sizes() {
        let file = tempfile::NamedTempFile::new().unwrap();
        file.as_file().set_len(1_024).unwrap();
        assert_eq!(read(file.path(), 1_024).unwrap().len(), 1_024);
        file.as_file().set_len(600 << 20).unwrap();
        let error = read(file.path(), 1_024).unwrap_err();
        assert_eq!(error.to_string(), "the file has 600 MiB, and the limit is 1 KiB");
    }

    #[test]
    fn endless_input_is_refused_at_the_limit() {
        let error = value("/dev/zero").unwrap_err();
        assert_eq!(error.kind(), ErrorKind::FileTooLarge);
        assert_eq!(error.to_string(), "the input is larger than the limit of 1 MiB");
    }

    /// A mark in the second of two files that `cat` has joined, UTF-16, and a comment in Latin-1.
    #[test]
    fn pem_file_with_a_byte_order_mark_is_refused() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let read = |saved: &[u8]| std::fs::write(&file, saved).and_then(|()| pem(&file));
        for marked in ["a\r\n\u{feff}b\r\n".as_bytes(), b"\xff\xfea\0"] {
            assert!(read(marked).unwrap_err().to_string().contains("byte order mark"));
        }
        assert_eq!(read(b"# \xe9\r\na\r\n").unwrap(), b"# \xe9\r\na\r\n");
        assert_eq!(read(&vec![b'a'; PEM_BYTES_MAX]).unwrap().len(), PEM_BYTES_MAX);
        assert_eq!(pem("/dev/zero").unwrap_err().to_string(), "the input is larger than the limit of 8 MiB");
    }

    #[test]
    fn file_saved_on_windows_reads_as_a_clean_one() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, b"\xff\xfek\0\r\0\n\0").unwrap();
        assert_eq!((value(&file).unwrap(), text(&file, 8).unwrap()), ("k".to_owned(), "k\n".to_owned()));
    }
}
