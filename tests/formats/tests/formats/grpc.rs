//! Messages between nodes: the protobuf envelopes, and the MessagePack values and Raft messages inside them.

use std::collections::{BTreeMap, BTreeSet};

use protobuf::Message as _;
use raft::eraftpb::{self, MessageType};
use shoal_format_tests::{MessagePack, messages};
use shoal_manager_core::store::{Command, StoreSnapshot};
use shoal_proto::grpc::{self, control_response::Outcome, manager_frame, worker_frame};
use shoal_proto::model::{
    AssignmentDiff, AttachmentId, AttachmentSpec, ControlError, ControlReply, ControlRequest, DataJobReports,
    HealthReport, ImagePlan, ImageReport, LoadReport, LogRequest, MoveReports, NodeDescription, ReleasedVolumes,
    TaskReport, Verification, VolumeReport,
};

use crate::manager::command;

type Attachments = BTreeMap<AttachmentId, AttachmentSpec>;

/// Decodes the recorded messages of one method and direction. Each must encode to the same bytes again.
#[track_caller]
fn recorded<M: prost::Message + Default>(label: &str) -> Vec<M> {
    let mut decoded = Vec::new();
    for (_, bytes) in messages("v1/grpc.hex.gz")
        .iter()
        .filter(|(found, _)| *found == format!("/shoal.v1.{label}"))
    {
        let message = M::decode(&bytes[..]).unwrap();
        assert_eq!(message.encode_to_vec(), *bytes, "{label}");
        decoded.push(message);
    }
    assert!(!decoded.is_empty(), "nothing was recorded for {label}");
    decoded
}

#[test]
fn samples() {
    MessagePack.check_samples::<ControlRequest>("control-request");
    MessagePack.check_samples::<ControlReply>("control-reply");
    MessagePack.check_samples::<ControlError>("control-error");
    MessagePack.check_samples::<NodeDescription>("session-node-description");
    MessagePack.check_samples::<Vec<TaskReport>>("session-task-reports");
    MessagePack.check_samples::<Attachments>("session-attachments");
    MessagePack.check_samples::<Verification>("session-verification");
    MessagePack.check_samples::<ReleasedVolumes>("session-released-volumes");
    MessagePack.check_samples::<AssignmentDiff>("session-assignments");
    MessagePack.check_samples::<LogRequest>("session-log-request");
    MessagePack.check_samples::<ImageReport>("session-image-report");
    MessagePack.check_samples::<ImagePlan>("session-image-plan");
    MessagePack.check_samples::<MoveReports>("session-move-reports");
    MessagePack.check_samples::<DataJobReports>("session-data-job-reports");
    MessagePack.check_samples::<VolumeReport>("session-volume-report");
    MessagePack.check_samples::<LoadReport>("session-load-report");
    MessagePack.check_samples::<HealthReport>("session-health-report");
}

#[test]
fn certificate_requests() {
    assert!(
        recorded::<grpc::RootReply>("CertificateAuthority/Root response")[0]
            .root_pem
            .contains("CERTIFICATE")
    );
    assert!(
        recorded::<grpc::IssueRequest>("CertificateAuthority/Issue request")[0]
            .token
            .starts_with("SWMTKN-1-")
    );
    assert_eq!(
        recorded::<grpc::IssueReply>("CertificateAuthority/Issue response")[0].role,
        "worker"
    );
}

#[test]
fn raft_messages() {
    assert_eq!(
        recorded::<grpc::JoinRequest>("Raft/Join request")[0].address,
        "10.99.0.2:2377"
    );
    let members = recorded::<grpc::JoinReply>("Raft/Join response").remove(0).members;
    assert!(members.iter().any(|member| member.address == "10.99.0.1:2377"));
    let (mut types, mut commands) = (Vec::new(), Vec::<Command>::new());
    for bytes in recorded::<grpc::RaftBatch>("Raft/Deliver request")
        .iter()
        .flat_map(|batch| &batch.messages)
    {
        let message = eraftpb::Message::parse_from_bytes(bytes).unwrap();
        types.push(message.get_msg_type());
        commands.extend(
            message
                .entries
                .iter()
                .filter_map(command)
                .map(|bytes| MessagePack.round_trip::<Command>(bytes)),
        );
    }
    for expected in [
        MessageType::MsgAppend,
        MessageType::MsgHeartbeat,
        MessageType::MsgRequestVote,
    ] {
        assert!(types.contains(&expected), "{expected:?} is not in {types:?}");
    }
    assert!(!commands.is_empty());
    let chunk = &recorded::<grpc::SnapshotChunk>("Raft/Install request")[0];
    let message = eraftpb::Message::parse_from_bytes(&chunk.message).unwrap();
    assert_eq!(
        MessagePack.round_trip::<StoreSnapshot>(&chunk.data).index(),
        message.get_snapshot().get_metadata().index
    );
}

#[test]
fn control_calls() {
    let calls = recorded::<grpc::ControlCall>("Control/Call request");
    let requests: Vec<ControlRequest> = calls.iter().map(|call| MessagePack.round_trip(&call.request)).collect();
    assert!(requests.contains(&ControlRequest::ListServices));
    let (mut replies, mut errors) = (Vec::<ControlReply>::new(), Vec::<ControlError>::new());
    for response in recorded::<grpc::ControlResponse>("Control/Call response") {
        match response.outcome.unwrap() {
            Outcome::Reply(bytes) => replies.push(MessagePack.round_trip(&bytes)),
            Outcome::Refusal(bytes) => errors.push(MessagePack.round_trip(&bytes)),
        }
    }
    assert!(
        replies
            .iter()
            .any(|reply| matches!(reply, ControlReply::Services(services) if services.len() == 2))
    );
    assert!(errors.iter().any(|error| error.message.contains("missing")));
}

#[test]
fn worker_frames() {
    use worker_frame::Kind;
    let (mut hostnames, mut reports, mut attachments, mut verifications) = (BTreeSet::new(), 0, 0, Vec::new());
    for frame in recorded::<grpc::WorkerFrame>("Dispatcher/Session request") {
        match frame.kind.unwrap() {
            Kind::Register(frame) => {
                hostnames.insert(MessagePack.round_trip::<NodeDescription>(&frame.description).hostname);
            }
            Kind::Statuses(frame) => reports += MessagePack.round_trip::<Vec<TaskReport>>(&frame.reports).len(),
            Kind::Attachments(frame) => attachments += MessagePack.round_trip::<Attachments>(&frame.requests).len(),
            Kind::Verified(frame) => verifications.push(MessagePack.round_trip::<Verification>(&frame.verification)),
            _ => {}
        }
    }
    assert!(hostnames.contains("host2"));
    assert!(reports > 0 && attachments > 0 && !verifications.is_empty());
}

#[test]
fn manager_frames() {
    use manager_frame::Kind;
    let (mut diffs, mut log_requests) = (Vec::<AssignmentDiff>::new(), Vec::<LogRequest>::new());
    for frame in recorded::<grpc::ManagerFrame>("Dispatcher/Session response") {
        match frame.kind.unwrap() {
            Kind::Assignments(frame) => diffs.push(MessagePack.round_trip(&frame.diff)),
            Kind::Logs(frame) => log_requests.push(MessagePack.round_trip(&frame.request)),
            _ => {}
        }
    }
    let mut tasks = diffs.iter().flat_map(|diff| diff.tasks.values().flatten());
    assert!(tasks.any(|assigned| assigned.task.service_name == "web"));
    assert!(log_requests[0].options.stdout);
}

#[test]
fn service_logs() {
    let request = recorded::<grpc::LogsWantedOfNode>("Logs/Want request")
        .remove(0)
        .wanted
        .unwrap()
        .request;
    assert_eq!(MessagePack.round_trip::<LogRequest>(&request).manager, "10.99.0.2:2377");
    let batches = recorded::<grpc::LogBatch>("Logs/Publish request");
    assert!(
        batches
            .iter()
            .flat_map(|batch| &batch.lines)
            .any(|line| line.is_stderr && line.text[..] == *b"warning\n")
    );
}
