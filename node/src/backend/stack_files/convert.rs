//! Converts the states, edits and errors of a volume's files between the API and the volume store.

use shoal_api::{ApiError, ErrorKind, types};
use shoal_syntax::reason::ErrorCode;
use shoal_volume::{FileEdit, FileKind, FileState, FilesError, VolumeError};

use crate::backend::volumes::volume_error;

pub(super) fn edit(edit: types::FileEdit) -> FileEdit {
    let types::FileEdit {
        path,
        old,
        new,
        in_place,
    } = edit;
    FileEdit {
        path,
        old: old.map(state),
        new: new.map(state),
        in_place,
    }
}

fn state(state: types::FileState) -> FileState {
    let types::FileState {
        kind,
        content,
        size,
        mode,
        uid,
        gid,
        modified,
    } = state;
    let kind = match kind {
        types::FileKind::File => FileKind::File,
        types::FileKind::Directory => FileKind::Directory,
        types::FileKind::Symlink => FileKind::Symlink,
        types::FileKind::Other => FileKind::Other,
    };
    FileState {
        kind,
        content,
        size,
        mode,
        uid,
        gid,
        modified,
    }
}

pub(super) fn api_state(state: FileState) -> types::FileState {
    let FileState {
        kind,
        content,
        size,
        mode,
        uid,
        gid,
        modified,
    } = state;
    let kind = match kind {
        FileKind::File => types::FileKind::File,
        FileKind::Directory => types::FileKind::Directory,
        FileKind::Symlink => types::FileKind::Symlink,
        FileKind::Other => types::FileKind::Other,
    };
    types::FileState {
        kind,
        content,
        size,
        mode,
        uid,
        gid,
        modified,
    }
}

pub(super) fn files_error(error: FilesError) -> ApiError {
    let message = shoal_fs::chain(&error);
    match error {
        FilesError::Volume(VolumeError::NotFound(_)) => ApiError::not_found(message).with_code(ErrorCode::NoSuchVolume),
        FilesError::Volume(error) => volume_error(error),
        FilesError::NoSuchPath(_) => ApiError::not_found(message).with_code(ErrorCode::NoSuchPath),
        FilesError::Changed(_) => ApiError::conflict(message).with_code(ErrorCode::OutOfSequence),
        FilesError::TooManyFiles | FilesError::TooSlow => {
            ApiError::invalid_parameter(message).with_code(ErrorCode::TooLarge)
        }
        FilesError::OtherStack { .. }
        | FilesError::NotPlain(_)
        | FilesError::Invalid { .. }
        | FilesError::ExcessContent
        | FilesError::Receive { .. } => ApiError::invalid_parameter(message),
        FilesError::Fault { .. } | FilesError::Busy(_) | FilesError::Replaced(_) | FilesError::Obstructed { .. } => {
            ApiError::conflict(message)
        }
        FilesError::DiskFull { .. } | FilesError::File { .. } | FilesError::Partial(_) => {
            ApiError::new(ErrorKind::System, message)
        }
    }
}
