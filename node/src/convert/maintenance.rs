//! Converts runs of maintenance and their requests.

use shoal_api::{ApiError, types};
use shoal_proto::model::{MaintenanceRequest, MaintenanceView};

use super::validation::timestamp;

/// The run's token is left out, because it lets its bearer act for the run.
pub(crate) fn api_maintenance(MaintenanceView { run, state }: MaintenanceView) -> types::MaintenanceRun {
    types::MaintenanceRun {
        id: run.id.to_string(),
        owner: run.owner,
        purpose: run.purpose,
        arguments: run.arguments,
        state,
        created_at: timestamp(run.meta.created_at),
        renewed_at: timestamp(run.renewed_at),
        node_id: run.granted.map(|id| id.to_string()).unwrap_or_default(),
    }
}

pub(crate) fn maintenance_request(request: types::MaintenanceRequest) -> Result<MaintenanceRequest, ApiError> {
    use types::MaintenanceRequest as Given;
    let parse_id = |id: String| {
        id.parse().map_err(|_| {
            ApiError::invalid_parameter(format!("invalid Resumes {id:?}: give the ID of the abandoned run"))
        })
    };
    Ok(match request {
        Given::Begin {
            token,
            owner,
            purpose,
            arguments,
            resumes,
        } => MaintenanceRequest::Begin {
            token,
            owner,
            purpose,
            arguments,
            resumes: resumes.map(parse_id).transpose()?,
        },
        Given::Grant { token, node } => MaintenanceRequest::Grant { token, node },
        Given::Release { token } => MaintenanceRequest::Release { token },
        Given::Stop { token } => MaintenanceRequest::Stop { token },
        Given::Finish { token } => MaintenanceRequest::Finish { token },
        Given::Cancel => MaintenanceRequest::Cancel,
        Given::Missing => return Err(ApiError::invalid_parameter("the request needs a body with an Action")),
    })
}
