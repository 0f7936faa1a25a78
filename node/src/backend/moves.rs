//! API backend for *moves*, which transfer a standalone container or a task to another node together with its volumes.
//!
//! The managers do not know standalone containers, so this module asks the nodes where one is.

use futures_util::future::join_all;
use shoal_api::types::Move;
use shoal_api::{ApiError, MoveBackend};
use shoal_boxed_async::boxed_async;
use shoal_proto::model::{ControlRequest, MovePhase, MoveRequest, MoveSubject, MoveView, Node, NodeId, NodeState};
use shoal_worker::{FoundContainer, WorkerHandle, find_container, find_local_container};

use super::control::ControlClient;
use super::remote::NodeQueries;
use crate::convert::api_move;

/// The length of a container ID as `docker ps` shows it.
const SHORT_ID_LENGTH: usize = 12;

/// Starts, lists and cancels moves.
pub(super) struct Moves {
    pub(super) nodes: NodeQueries,
    pub(super) worker: WorkerHandle,
}

#[boxed_async]
impl MoveBackend for Moves {
    async fn move_container(&self, container: &str, node: &str) -> Result<Move, ApiError> {
        let control = self.nodes.swarm.control()?;
        let subject = self.locate_container(&control, container).await?;
        control
            .one_move(ControlRequest::CreateMove {
                subject,
                target: node.to_owned(),
            })
            .await
            .map(api_move)
    }

    async fn move_task(&self, task: &str, node: &str) -> Result<Move, ApiError> {
        let subject = MoveRequest::Task {
            reference: task.to_owned(),
        };
        self.nodes
            .swarm
            .control()?
            .one_move(ControlRequest::CreateMove {
                subject,
                target: node.to_owned(),
            })
            .await
            .map(api_move)
    }

    async fn drain_with_volumes(&self, node: &str) -> Result<Vec<Move>, ApiError> {
        let views = self
            .nodes
            .swarm
            .control()?
            .moves(ControlRequest::DrainWithVolumes {
                reference: node.to_owned(),
            })
            .await?;
        Ok(views.into_iter().map(api_move).collect())
    }

    async fn list_moves(&self) -> Result<Vec<Move>, ApiError> {
        let control = self.nodes.swarm.control()?;
        let mut views = control.moves(ControlRequest::ListMoves).await?;
        report_absent_targets(&control, &mut views).await?;
        Ok(views.into_iter().map(api_move).collect())
    }

    async fn inspect_move(&self, id: &str) -> Result<Move, ApiError> {
        let control = self.nodes.swarm.control()?;
        let mut view = control
            .one_move(ControlRequest::GetMove {
                reference: id.to_owned(),
            })
            .await?;
        report_absent_targets(&control, std::slice::from_mut(&mut view)).await?;
        Ok(api_move(view))
    }

    async fn cancel_move(&self, id: &str, force: bool) -> Result<Move, ApiError> {
        self.nodes
            .swarm
            .control()?
            .one_move(ControlRequest::CancelMove {
                reference: id.to_owned(),
                force,
            })
            .await
            .map(api_move)
    }
}

/// Sets the obstacle of each committed move whose target node is unreachable, because that node cannot report an
/// obstacle itself.
async fn report_absent_targets(control: &ControlClient, views: &mut [MoveView]) -> Result<(), ApiError> {
    let is_committed = |view: &MoveView| view.object.phase == MovePhase::Committed;
    if !views.iter().any(is_committed) {
        return Ok(());
    }
    let mut absent = control.nodes().await?;
    absent.retain(|view| matches!(view.node.status.state, NodeState::Down | NodeState::Disconnected));
    for view in views {
        if is_committed(view) && absent.iter().any(|target| target.node.id == view.object.target) {
            view.obstacle = format!("node {} is unreachable", view.target_name);
        }
    }
    Ok(())
}

/// A container that a node reported.
#[derive(Debug)]
struct Candidate {
    node: NodeId,
    hostname: String,
    container: FoundContainer,
}

impl Moves {
    /// Asks every node for the standalone container, and returns the request to move the one that `reference` means.
    async fn locate_container(&self, control: &ControlClient, reference: &str) -> Result<MoveRequest, ApiError> {
        let nodes = control.nodes().await?;
        let moves = control.moves(ControlRequest::ListMoves).await?;
        let answers = join_all(nodes.iter().map(|view| self.ask_for_container(&view.node, reference))).await;
        let mut candidates = Vec::new();
        let mut failures = Vec::new();
        for (view, answer) in nodes.into_iter().zip(answers) {
            let hostname = view.node.description.hostname;
            match answer {
                Ok(Some(container)) => {
                    // Both nodes of an unfinished move can have the container.
                    let node = home_during_move(&moves, &container.id).unwrap_or(view.node.id);
                    candidates.push(Candidate {
                        node,
                        hostname,
                        container,
                    });
                }
                Ok(None) => {}
                Err(reason) => failures.push(format!("{hostname} ({reason})")),
            }
        }
        select(reference, candidates, &failures)
    }

    async fn ask_for_container(&self, node: &Node, reference: &str) -> Result<Option<FoundContainer>, String> {
        if self.nodes.swarm.view().node == Some(node.id) {
            return find_local_container(self.worker.containers(), reference).map_err(|error| error.to_string());
        }
        match (node.status.state, &node.description.peer_address) {
            (NodeState::Down | NodeState::Disconnected, _) => Err("it is unreachable".to_owned()),
            (_, None) => Err("it accepts no connections from other nodes; it may need an upgrade".to_owned()),
            (_, Some(address)) => find_container(&self.nodes.peers, node.id, address, reference)
                .await
                .map_err(|error| error.to_string()),
        }
    }
}

/// Returns the node that owns the container, if a move of it is unfinished.
fn home_during_move(moves: &[MoveView], container: &str) -> Option<NodeId> {
    for MoveView { object, .. } in moves {
        let is_of_container = matches!(&object.subject, MoveSubject::Container { id, .. } if id == container);
        if is_of_container && !object.is_finished() {
            return Some(object.home);
        }
    }
    None
}

/// How a reference matches a container, from the weakest way to the strongest.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Match {
    IdPrefix,
    Name,
    FullId,
    FullIdAndName,
}

impl Match {
    fn of(reference: &str, container: &FoundContainer) -> Self {
        match (container.id == reference, container.name == reference) {
            (false, false) => Self::IdPrefix,
            (false, true) => Self::Name,
            (true, false) => Self::FullId,
            (true, true) => Self::FullIdAndName,
        }
    }
}

/// Selects the container that `reference` means. As on one host, a full ID beats a name, which beats an ID prefix.
/// `failures` describes the nodes that could not be searched.
fn select(reference: &str, mut candidates: Vec<Candidate>, failures: &[String]) -> Result<MoveRequest, ApiError> {
    let rank = |candidate: &Candidate| Match::of(reference, &candidate.container);
    let best = candidates.iter().map(rank).max();
    candidates.retain(|candidate| Some(rank(candidate)) == best);
    let unsearched = if failures.is_empty() {
        String::new()
    } else {
        format!("; failed to search {}", failures.join(", "))
    };
    let Some(first) = candidates.first() else {
        return Err(ApiError::no_such_container(&format!(
            "{reference}: no standalone container has this name or ID{unsearched}"
        )));
    };
    let ambiguous = |detail: String| Err(ApiError::invalid_parameter(format!("container {reference} {detail}")));
    let has_same_id = candidates.iter().all(|other| other.container.id == first.container.id);
    let has_same_node = candidates.iter().all(|other| other.node == first.node);
    if !has_same_id || !has_same_node {
        let list: Vec<_> = candidates
            .iter()
            .map(|candidate| format!("{} on {}", candidate.container.id, candidate.hostname))
            .collect();
        let fix = if has_same_id {
            "remove the copy that you do not need"
        } else {
            "give the ID"
        };
        return ambiguous(format!("is ambiguous ({}): {fix}", list.join(", ")));
    }
    // A short prefix could also match a container on a node that was not searched.
    let is_short_prefix = best == Some(Match::IdPrefix) && reference.len() < SHORT_ID_LENGTH;
    if is_short_prefix && !failures.is_empty() {
        return ambiguous(format!("may be ambiguous: give its name or ID{unsearched}"));
    }
    Ok(MoveRequest::Container {
        node: first.node,
        id: first.container.id.clone(),
        name: first.container.name.clone(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each candidate is a node number, an ID and a name. Returns the selected ID or the error.
    fn selected(reference: &str, candidates: &[(u8, &str, &str)], failures: &[String]) -> String {
        let candidates = candidates.iter().map(|&(node, id, name)| Candidate {
            node: format!("{node:025}").parse().unwrap(),
            hostname: format!("host{node}"),
            container: FoundContainer {
                id: id.into(),
                name: name.into(),
            },
        });
        match select(reference, candidates.collect(), failures) {
            Ok(MoveRequest::Container { id, .. }) => id,
            Ok(other) => panic!("{other:?}"),
            Err(error) => error.message,
        }
    }

    #[test]
    fn an_id_beats_a_name_which_beats_a_prefix() {
        assert_eq!(selected("db", &[(1, "db01", "web"), (2, "ff02", "db")], &[]), "ff02");
        assert_eq!(
            selected("db01", &[(1, "db01", "web"), (2, "ff02", "db01")], &[]),
            "db01"
        );
        assert_eq!(selected("db", &[(1, "db01", "web"), (1, "db01", "web")], &[]), "db01");
    }

    #[test]
    fn several_matches_are_refused() {
        assert_eq!(
            selected("db", &[(1, "aa", "db"), (2, "bb", "db")], &[]),
            "container db is ambiguous (aa on host1, bb on host2): give the ID"
        );
        assert!(selected("aa", &[(1, "aa", "db"), (2, "aa", "db")], &[]).contains("remove the copy"));
    }

    #[test]
    fn a_node_that_failed_matters_only_without_a_certain_match() {
        let failures = ["host2 (timed out)".to_owned()];
        assert!(selected("db", &[], &failures).ends_with("failed to search host2 (timed out)"));
        assert!(selected("a", &[(1, "aa", "db")], &failures).contains("may be ambiguous"));
        assert_eq!(selected("db", &[(1, "aa", "db")], &failures), "aa");
    }
}
