//! Recognizes a key file, log segment or snapshot that was written in a newer format.

/// Whether `bytes` start with a later version of `magic`, whose last byte is a version digit.
pub(crate) fn has_newer_magic(bytes: &[u8], magic: &[u8]) -> bool {
    let Some((supported, name)) = magic.split_last() else {
        return false;
    };
    bytes
        .strip_prefix(name)
        .and_then(<[u8]>::first)
        .is_some_and(|found| found.is_ascii_digit() && found > supported)
}
