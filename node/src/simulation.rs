//! `shoald simulate`, which `shoal simulate` runs to deploy a stack on a simulated swarm. It reads a
//! [`SimulationRequest`] from stdin and writes a [`Simulation`](types::Simulation) to stdout. It starts no daemon and
//! needs no running daemon, root privileges or network.

use std::io::{self, Read, Write};

use shoal_api::types::{self, DecodeError, SimulationRequest};
use shoal_sim::stack_sim::{StackSimError, simulate_stack};

use crate::convert::{ValidationError, simulation, simulation_config};
use crate::limits::SIMULATION_BYTES_MAX;

/// The simulation could not be run.
#[derive(Debug, thiserror::Error)]
pub enum SimulationError {
    /// Reading stdin or writing stdout failed.
    #[error("failed to read the request or write the result")]
    Stream(#[from] io::Error),
    /// The request is not valid JSON of the expected type.
    #[error("failed to decode the request from `shoal simulate`")]
    Request(#[from] DecodeError),
    /// The request has an invalid value.
    #[error(transparent)]
    Invalid(#[from] ValidationError),
    /// The result cannot be serialized.
    #[error("failed to encode the result")]
    Encode(#[from] serde_json::Error),
    /// The simulated swarm rejected the stack.
    #[error(transparent)]
    Rejected(#[from] StackSimError),
}

/// Reads the request, runs the simulation and writes the result.
pub fn run() -> Result<(), SimulationError> {
    let mut request = Vec::new();
    io::stdin()
        .lock()
        .take(SIMULATION_BYTES_MAX)
        .read_to_end(&mut request)?;
    let request: SimulationRequest = types::decode(&request)?;
    let report = simulate_stack(&simulation_config(request)?)?;
    let mut output = serde_json::to_vec(&simulation(report))?;
    output.push(b'\n');
    Ok(io::stdout().lock().write_all(&output)?)
}
