//! Tests streams between nodes on the loopback interface, with certificates from a test CA.

use std::sync::Arc;

use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, IsCa, KeyPair};
use rustls::pki_types::PrivateKeyDer;
use rustls::server::WebPkiClientVerifier;
use rustls::{ClientConfig, RootCertStore};
use shoal_proto::model::{Id, NodeId, Role};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::mpsc;

use crate::{
    Caller, CertificateHolder, Credentials, Handler, Listener, Managers, PausableStream, PeerError, Peers, Stream,
};

/// The only node with a manager's certificate.
const A: u128 = 0;
const B: u128 = 1;
/// Has a certificate from the CA, but is not in the swarm.
const OUTSIDER: u128 = 2;

fn id(number: u128) -> NodeId {
    NodeId::from_random(u128::MAX - number)
}

struct TestCredentials(Arc<ClientConfig>);

impl Credentials for TestCredentials {
    fn client(&self) -> Arc<ClientConfig> {
        Arc::clone(&self.0)
    }

    fn identify(&self, certificate: &[u8]) -> Option<CertificateHolder> {
        let is_named = |node: &NodeId| certificate.windows(25).any(|name| name == node.to_string().as_bytes());
        let node = [A, B].into_iter().map(id).find(is_named)?;
        Some(CertificateHolder {
            node,
            role: if node == id(A) { Role::Manager } else { Role::Worker },
        })
    }
}

/// Answers each message with the caller's ID and the message.
struct Echo;

#[shoal_boxed_async::boxed_async]
impl Handler for Echo {
    async fn handle(&self, caller: Caller, mut stream: Stream) {
        loop {
            match stream.receive::<String>().await {
                Ok(text) => stream.send(&format!("{} {text}", caller.node())).await.unwrap(),
                Err(error) => return drop(stream.send(&error.to_string()).await),
            }
        }
    }
}

fn authority() -> CertifiedIssuer<'static, KeyPair> {
    let mut parameters = CertificateParams::default();
    parameters.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    CertifiedIssuer::self_signed(parameters, KeyPair::generate().unwrap()).unwrap()
}

async fn start(authority: &CertifiedIssuer<'_, KeyPair>, node: u128) -> (Peers, Listener) {
    let key = KeyPair::generate().unwrap();
    let certificate = CertificateParams::new([id(node).to_string()])
        .unwrap()
        .signed_by(&key, authority)
        .unwrap();
    let (chain, key) = (
        vec![certificate.der().clone()],
        PrivateKeyDer::try_from(key.serialize_der()).unwrap(),
    );
    let mut roots = RootCertStore::empty();
    roots.add(authority.der().clone()).unwrap();
    let verifier = WebPkiClientVerifier::builder_with_provider(Arc::new(roots.clone()), shoal_tls::provider().into())
        .allow_unauthenticated()
        .build()
        .unwrap();
    let server = shoal_tls::server_builder().with_client_cert_verifier(verifier);
    let server = server.with_single_cert(chain.clone(), key.clone_key()).unwrap();
    let client = shoal_tls::client_builder()
        .with_root_certificates(roots)
        .with_client_auth_cert(chain, key)
        .unwrap();
    let peers = Peers::default();
    peers.set_credentials(Some(Arc::new(TestCredentials(Arc::new(client)))));
    peers.serve("echo", Arc::new(Echo));
    let listener = Listener::bind("127.0.0.1:0".parse().unwrap(), &server, peers.clone())
        .await
        .unwrap();
    (peers, listener)
}

#[tokio::test]
async fn a_stream_identifies_its_caller_and_outlives_the_listener() {
    let authority = authority();
    let ((a, _), (_, listener)) = (start(&authority, A).await, start(&authority, B).await);
    let address = listener.address().to_string();
    let mut stream = a.connect(id(B), &address, "echo").await.unwrap();
    listener.close().await;
    drop(std::net::TcpListener::bind(&address).unwrap());
    stream.send("hello").await.unwrap();
    assert_eq!(stream.receive::<String>().await.unwrap(), format!("{} hello", id(A)));

    stream.write_u32(u32::MAX).await.unwrap();
    stream.flush().await.unwrap();
    assert!(stream.receive::<String>().await.unwrap().contains("exceeds the limit"));
}

#[tokio::test]
async fn both_ends_must_be_the_expected_nodes_of_one_swarm() {
    let (authority, other_authority) = (authority(), authority());
    let ((a, _), (b, listener)) = (start(&authority, A).await, start(&authority, B).await);
    let (outsider, outsider_listener) = start(&authority, OUTSIDER).await;
    let (foreign, _) = start(&other_authority, A).await;
    let address = listener.address().to_string();
    let outsider_address = outsider_listener.address().to_string();
    for (caller, node, address) in [
        (&a, A, &address),
        (&outsider, B, &address),
        (&foreign, B, &address),
        (&a, OUTSIDER, &outsider_address),
    ] {
        let result = caller.connect(id(node), address, "echo").await;
        assert!(matches!(result, Err(PeerError::Unreachable { .. })), "{result:?}");
    }
    assert!(matches!(
        a.connect(id(B), &address, "unknown").await,
        Err(PeerError::Refused { .. })
    ));

    assert!(a.is_at(id(B), &address).await && !a.is_at(id(A), &address).await);

    b.set_credentials(None);
    assert!(matches!(
        a.connect(id(B), &address, "echo").await,
        Err(PeerError::Unreachable { .. })
    ));
    assert!(matches!(
        b.connect(id(A), &address, "echo").await,
        Err(PeerError::NotInSwarm)
    ));
}

/// Tells the caller whether it is a manager.
struct CheckManager;

#[shoal_boxed_async::boxed_async]
impl Handler for CheckManager {
    async fn handle(&self, caller: Caller, mut stream: Stream) {
        stream.send(&caller.require_manager().await.is_ok()).await.unwrap();
    }
}

#[tokio::test]
async fn a_manager_needs_both_its_certificate_and_its_current_membership() {
    let authority = authority();
    let (manager, manager_listener) = start(&authority, A).await;
    let (worker, worker_listener) = start(&authority, B).await;
    let (manager_address, address) = (
        manager_listener.address().to_string(),
        worker_listener.address().to_string(),
    );
    worker.serve("check", Arc::new(CheckManager));
    let is_accepted = async |caller: &Peers| {
        caller
            .connect(id(B), &address, "check")
            .await
            .unwrap()
            .receive::<bool>()
            .await
            .unwrap()
    };
    assert!(!is_accepted(&manager).await, "no managers are known");

    for (managers, expected) in [
        (Managers::Nodes(vec![id(A), id(B)]), true),
        (Managers::Nodes(vec![id(B)]), false),
        (Managers::Addresses(vec![address.clone(), manager_address]), true),
        (Managers::Addresses(vec![address.clone()]), false),
        (Managers::Addresses(Vec::new()), false),
    ] {
        let current = managers.clone();
        worker.follow_managers(move || current.clone());
        assert_eq!(is_accepted(&manager).await, expected, "{managers:?}");
        assert!(!is_accepted(&worker).await, "{managers:?}");
    }
}

/// Passes its streams to the test.
struct Collect(mpsc::Sender<Stream>);

#[shoal_boxed_async::boxed_async]
impl Handler for Collect {
    async fn handle(&self, _: Caller, stream: Stream) {
        self.0.send(stream).await.unwrap();
    }
}

#[tokio::test]
async fn a_pausable_stream_tells_a_half_close_from_a_dropped_end() {
    let authority = authority();
    let ((a, _), (b, listener)) = (start(&authority, A).await, start(&authority, B).await);
    let (sender, mut streams) = mpsc::channel(1);
    b.serve("collect", Arc::new(Collect(sender)));
    let address = listener.address().to_string();
    let mut open = async || {
        let caller = PausableStream::opened(a.connect(id(B), &address, "collect").await.unwrap()).unwrap();
        let (server, closed) = PausableStream::accepted(streams.recv().await.unwrap()).unwrap();
        (caller, server, tokio::spawn(closed))
    };

    let (mut caller, mut server, closed) = open().await;
    assert_eq!(rustix::net::sockopt::tcp_user_timeout(server.socket()), Ok(0));
    caller.write_all(b"question").await.unwrap();
    caller.shutdown().await.unwrap();
    let mut text = String::new();
    server.read_to_string(&mut text).await.unwrap();
    assert_eq!(text, "question");
    server.write_all(b"answer").await.unwrap();
    server.flush().await.unwrap();
    caller.read_exact(&mut [0; 6]).await.unwrap();
    assert!(!closed.is_finished() && server.write(&[]).await.is_ok());
    drop(caller);
    closed.await.unwrap();
    assert!(server.write(&[]).await.is_err());

    let (mut caller, server, _closed) = open().await;
    drop(server);
    assert_eq!(
        caller.read(&mut [0]).await.unwrap_err().kind(),
        std::io::ErrorKind::UnexpectedEof
    );
}
