//! Backend errors and their HTTP status codes. This is the only place that maps one to the other.

use shoal_syntax::reason::ErrorCode;

/// An error, sent to the client as `{"message": ...}`.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct ApiError {
    /// Determines the HTTP status.
    pub kind: ErrorKind,
    /// Names the field or object, its value, and the fix.
    pub message: String,
    /// Set if a client acts on this error. It is sent in the header [`ErrorCode::HEADER`].
    pub code: Option<ErrorCode>,
}

/// The category of an [`ApiError`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ErrorKind {
    /// The request is invalid: 400.
    InvalidParameter,
    /// Credentials are missing or wrong: 401.
    Unauthorized,
    /// Not allowed: 403.
    Forbidden,
    /// No such object: 404.
    NotFound,
    /// The object's state does not allow the request, or its name is in use: 409.
    Conflict,
    /// The object is already in the requested state: 304, without a body.
    NotModified,
    /// Shoal does not support this: 501.
    NotImplemented,
    /// Not possible now, for example because the node is not a manager, has no quorum or is locked: 503.
    Unavailable,
    /// The daemon failed: 500.
    System,
}

impl ErrorKind {
    /// Returns the HTTP status code.
    #[must_use]
    pub fn status(self) -> u16 {
        match self {
            Self::NotModified => 304,
            Self::InvalidParameter => 400,
            Self::Unauthorized => 401,
            Self::Forbidden => 403,
            Self::NotFound => 404,
            Self::Conflict => 409,
            Self::System => 500,
            Self::NotImplemented => 501,
            Self::Unavailable => 503,
        }
    }
}

impl ApiError {
    #[must_use]
    pub fn new(kind: ErrorKind, message: impl Into<String>) -> Self {
        Self {
            kind,
            message: message.into(),
            code: None,
        }
    }

    /// Adds the code by which clients recognize the error.
    #[must_use]
    pub fn with_code(self, code: ErrorCode) -> Self {
        Self {
            code: Some(code),
            ..self
        }
    }

    /// Creates Docker's error for a missing container. `detail` starts with the reference that was looked up.
    #[must_use]
    pub fn no_such_container(detail: &str) -> Self {
        Self::not_found(format!("No such container: {detail}")).with_code(ErrorCode::NoSuchContainer)
    }

    #[must_use]
    pub fn invalid_parameter(message: impl Into<String>) -> Self {
        Self::new(ErrorKind::InvalidParameter, message)
    }

    #[must_use]
    pub fn unauthorized(message: impl Into<String>) -> Self {
        Self::new(ErrorKind::Unauthorized, message)
    }

    #[must_use]
    pub fn forbidden(message: impl Into<String>) -> Self {
        Self::new(ErrorKind::Forbidden, message)
    }

    #[must_use]
    pub fn not_found(message: impl Into<String>) -> Self {
        Self::new(ErrorKind::NotFound, message)
    }

    #[must_use]
    pub fn conflict(message: impl Into<String>) -> Self {
        Self::new(ErrorKind::Conflict, message)
    }

    #[must_use]
    pub fn not_modified() -> Self {
        Self::new(ErrorKind::NotModified, "not modified")
    }

    #[must_use]
    pub fn not_implemented(message: impl Into<String>) -> Self {
        Self::new(ErrorKind::NotImplemented, message)
    }

    #[must_use]
    pub fn unavailable(message: impl Into<String>) -> Self {
        Self::new(ErrorKind::Unavailable, message)
    }

    #[must_use]
    pub fn system(message: impl Into<String>) -> Self {
        Self::new(ErrorKind::System, message)
    }

    /// Creates a system error whose message includes the whole chain of causes.
    #[must_use]
    pub fn from_source(error: &(dyn std::error::Error + 'static)) -> Self {
        Self::system(shoal_fs::chain(error))
    }
}

impl From<crate::types::FilterError> for ApiError {
    fn from(error: crate::types::FilterError) -> Self {
        Self::invalid_parameter(error.to_string())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn message_includes_the_cause_chain() {
        let broken = crate::types::decode::<crate::types::ServiceSpec>(b"{").unwrap_err();
        let error = ApiError::from_source(&broken);
        assert_eq!(error.kind.status(), 500);
        assert!(
            error.message.starts_with("malformed JSON: EOF while parsing"),
            "{error}"
        );
    }
}
