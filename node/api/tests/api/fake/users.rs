//! The fake has no users. The cluster tests cover them.

use std::time::Duration;

use shoal_api::types::{LoginRequest, User, UserCredentials};
use shoal_api::{ApiError, UserBackend, UserChange};
use shoal_boxed_async::boxed_async;
use shoal_syntax::access::Allowances;

use super::Fake;

#[boxed_async]
impl UserBackend for Fake {
    async fn list_users(&self) -> Result<Vec<User>, ApiError> {
        Err(no_users())
    }

    async fn create_user(&self, _: User, _: Option<Duration>) -> Result<UserCredentials, ApiError> {
        Err(no_users())
    }

    async fn renew_user(&self, _: String, _: Option<Duration>) -> Result<UserCredentials, ApiError> {
        Err(no_users())
    }

    async fn change_user(&self, _: String, _: UserChange) -> Result<(), ApiError> {
        Err(no_users())
    }

    async fn sign_in(&self, _: LoginRequest) -> Result<UserCredentials, ApiError> {
        Err(no_users())
    }

    async fn allowances(&self, _: &str) -> Result<Allowances, ApiError> {
        Err(no_users())
    }

    async fn change_allowances(&self, _: String, _: Allowances, _: bool) -> Result<(), ApiError> {
        Err(no_users())
    }
}

fn no_users() -> ApiError {
    ApiError::not_implemented("the fake has no users")
}
