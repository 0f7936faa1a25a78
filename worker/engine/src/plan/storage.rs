//! Applies `StorageOpt` to a container's writable layer, as Docker's overlay2 driver does.

use std::io;

use shoal_image::Rootfs;
use shoal_proto::model::Labels;

use crate::ContainerError;

/// Limits the size of the writable layer if `options` ask for it. Fails if its file system cannot enforce that.
pub(crate) fn limit_rootfs(rootfs: &Rootfs, options: &Labels) -> Result<(), ContainerError> {
    let Some(bytes) = size_limit(options)? else {
        return Ok(());
    };
    shoal_runtime::quota::limit_overlay(&rootfs.upper, &rootfs.work, bytes).map_err(|error| match error.kind() {
        io::ErrorKind::Unsupported => ContainerError::InvalidRequest(
            "--storage-opt is supported only for overlay over xfs with 'pquota' mount option: put the data root on \
             such a file system, or remove the option"
                .to_owned(),
        ),
        _ => ContainerError::file("set a quota on", &rootfs.upper, error),
    })
}

/// Returns the limit in bytes. A size of zero means none.
fn size_limit(options: &Labels) -> Result<Option<u64>, ContainerError> {
    let mut limit = None;
    for (name, value) in options {
        if !name.eq_ignore_ascii_case("size") {
            let name = name.escape_debug();
            return Err(ContainerError::InvalidRequest(format!(
                "Unknown option {name}: the only storage option is size"
            )));
        }
        let invalid = || {
            format!(
                "invalid size: '{}': use a number and a unit, such as 20G",
                value.escape_debug()
            )
        };
        limit = Some(shoal_syntax::size::parse(value).map_err(|_| ContainerError::InvalidRequest(invalid()))?);
    }
    Ok(limit.filter(|bytes| *bytes > 0))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn size_is_the_only_option() {
        let limit = |name: &str, value: &str| size_limit(&Labels::from([(name.to_owned(), value.to_owned())]));
        for (text, bytes) in [
            ("120G", Some(120 << 30)),
            ("1.5 MiB", Some(3 << 19)),
            ("7b", Some(7)),
            ("0", None),
        ] {
            assert_eq!(limit("Size", text).unwrap(), bytes, "{text}");
        }
        assert_eq!(limit("size", "1e3").unwrap(), Some(1000));
        for text in ["", "G", "-1", "1x", "1e"] {
            assert!(
                limit("size", text).unwrap_err().to_string().starts_with("invalid size"),
                "{text}"
            );
        }
        assert!(
            limit("inodes", "1")
                .unwrap_err()
                .to_string()
                .starts_with("Unknown option inodes")
        );
    }
}
