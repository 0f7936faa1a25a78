//! Builds the filters of API requests to either daemon, and interprets a missing object.

use shoal_client::Filters;
use shoal_console::error::Error;

/// Returns a filter that matches any of the values.
pub(crate) fn filter(key: &str, values: impl IntoIterator<Item = impl ToString>) -> Filters {
    let values = values.into_iter().map(|value| (value.to_string(), true));
    Filters::from([(key.to_owned(), values.collect())])
}

/// Turns status 404 into `None`.
pub(crate) fn optional<T>(outcome: Result<T, Error>) -> Result<Option<T>, Error> {
    match outcome {
        Ok(object) => Ok(Some(object)),
        Err(Error::Api { status: 404, .. }) => Ok(None),
        Err(error) => Err(error),
    }
}
