//! Tests of the HTTP providers and of lookups, against mocks on the loopback interface. The cluster test
//! `route_dns` has a real name server.

use std::sync::{Arc, Mutex};

use hickory_proto::op::{Message, OpCode, ResponseCode};
use hickory_proto::rr::rdata::CNAME;
use hickory_proto::rr::{RData, Record};
use serde_json::{Value, json};
use shoal_manager_core::routes::HttpApi;
use shoal_proto::model::Sensitive;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, UdpSocket};

use super::lookup::{absolute, follow_cnames, writable_names};
use super::*;

type Log = Arc<Mutex<Vec<(String, Value)>>>;

/// Starts a server that requires the token `hunter2`, and logs the requests other than GET. `answer` gets the target of a GET.
async fn mock(answer: fn(&str) -> Value) -> (HttpApi, Log) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = Sensitive(format!("http://{}/v4", listener.local_addr().unwrap()));
    let log = Log::default();
    let writes = Arc::clone(&log);
    tokio::spawn(async move {
        loop {
            let (mut stream, _) = listener.accept().await.unwrap();
            let mut head = String::new();
            while !head.ends_with("\r\n\r\n") {
                head.push(stream.read_u8().await.unwrap().into());
            }
            let header = |name| head.lines().find_map(|line| line.strip_prefix(name));
            let mut body = vec![0; header("content-length: ").map_or(0, |length| length.parse().unwrap())];
            stream.read_exact(&mut body).await.unwrap();
            let (line, _) = head.split_once(" HTTP/1.1").unwrap();
            let token = header("authorization: ").unwrap();
            let (status, response) = if token != "Bearer hunter2" {
                (
                    403,
                    json!({"success": false, "errors": [{"message": format!("Invalid {token}")}]}),
                )
            } else if let Some(target) = line.strip_prefix("GET /v4") {
                (200, json!({"success": true, "result": answer(target)}))
            } else {
                writes
                    .lock()
                    .unwrap()
                    .push((line.to_owned(), serde_json::from_slice(&body).unwrap_or_default()));
                (200, json!({"success": true}))
            };
            let response = format!("HTTP/1.1 {status} -\r\nconnection: close\r\n\r\n{response}");
            stream.write_all(response.as_bytes()).await.unwrap();
        }
    });
    (
        HttpApi {
            url,
            authorization: Some(Sensitive("Bearer hunter2".to_owned())),
        },
        log,
    )
}

fn zone_a_com(target: &str) -> Value {
    match target {
        "/zones?name=a.com" => json!([{"id": "z", "name": "a.com"}]),
        "/zones/z/dns_records?type=TXT&per_page=500&name=_acme-challenge.eu.a.com" => json!([
            {"id": "1", "name": "_acme-challenge.eu.a.com", "content": "\"one\""},
            {"id": "2", "name": "_acme-challenge.eu.a.com", "content": "two"},
        ]),
        "/zones/z/dns_records?type=A&per_page=500&name=*.a.com" => json!([
            {"id": "3", "name": "*.a.com", "content": "192.0.2.1", "proxied": true},
            {"id": "4", "name": "*.a.com", "content": "192.0.2.2", "proxied": true},
            {"id": "5", "name": "mail.a.com", "content": "192.0.2.9"},
        ]),
        _ => json!([]),
    }
}

fn provider(api: ProviderApi) -> Provider {
    Provider {
        api,
        resolver: None,
        propagation_timeout: None,
    }
}

#[tokio::test]
async fn cloudflare_changes_only_its_own_values_and_creates_before_it_deletes() {
    let (api, log) = mock(zone_a_com).await;
    let cloudflare = provider(ProviderApi::Cloudflare(api.clone()));
    let name = "_acme-challenge.eu.a.com";
    for change in [
        Change::AddText("one"),
        Change::AddText("new"),
        Change::RemoveText("two"),
        Change::RemoveText("x"),
    ] {
        apply(&cloudflare, name, change).await.unwrap();
    }
    let cached = account::with_account(&api, |account| account.take_zone(name));
    assert_eq!(cached.as_deref(), Some("z"));
    let addresses = ["192.0.2.2", "192.0.2.3"].map(|text| text.parse().unwrap());
    apply(&cloudflare, "*.a.com", Change::SetAddresses(&addresses))
        .await
        .unwrap();
    let create = |record: Value| ("POST /v4/zones/z/dns_records".to_owned(), record);
    let delete = |id: u8| (format!("DELETE /v4/zones/z/dns_records/{id}"), Value::Null);
    let expected = [
        create(json!({"type": "TXT", "name": name, "content": "\"new\"", "ttl": 60, "proxied": false})),
        delete(2),
        create(json!({"type": "A", "name": "*.a.com", "content": "192.0.2.3", "ttl": 1, "proxied": true})),
        delete(3),
    ];
    assert_eq!(*log.lock().unwrap(), expected);
    assert!(
        apply(&cloudflare, "b.com", Change::AddText("a"))
            .await
            .unwrap_err()
            .contains("Zone:Read")
    );
}

#[tokio::test]
async fn the_hook_gets_challenges_and_each_family_even_if_another_host_fails() {
    let (api, log) = mock(zone_a_com).await;
    let hook = provider(ProviderApi::Hook(api));
    apply(&hook, "_c.a.com", Change::AddText("v")).await.unwrap();
    apply(&hook, "_c.a.com", Change::RemoveText("v")).await.unwrap();
    let hosts = vec![
        ("b.com".to_owned(), Err("no provider".to_owned())),
        ("a.com".to_owned(), Ok(hook)),
    ];
    let addresses = ["192.0.2.1", "192.0.2.2", "2001:db8::1"]
        .map(|text| text.parse().unwrap())
        .into();
    let records = AddressRecords { hosts, addresses };
    let mut progress = Progress::default();
    // The retry repeats nothing that has succeeded.
    for _ in 0..2 {
        assert_eq!(publish(&records, &mut progress).await.unwrap_err(), "no provider");
    }
    let expected = [
        ("present", json!({"fqdn": "_c.a.com.", "value": "v"})),
        ("cleanup", json!({"fqdn": "_c.a.com.", "value": "v"})),
        (
            "addresses",
            json!({"fqdn": "a.com.", "type": "A", "values": ["192.0.2.1", "192.0.2.2"]}),
        ),
        (
            "addresses",
            json!({"fqdn": "a.com.", "type": "AAAA", "values": ["2001:db8::1"]}),
        ),
    ];
    assert_eq!(
        *log.lock().unwrap(),
        expected.map(|(path, body)| (format!("POST /v4/{path}"), body))
    );
}

#[tokio::test]
async fn a_refusal_that_repeats_the_token_does_not_reveal_it() {
    let (mut api, _) = mock(zone_a_com).await;
    api.authorization = Some(Sensitive("Bearer hunter3".to_owned()));
    for api in [ProviderApi::Cloudflare(api.clone()), ProviderApi::Hook(api)] {
        let error = apply(&provider(api), "a.com", Change::AddText("v")).await.unwrap_err();
        assert!(
            error.contains("403 Forbidden")
                && error.contains("Invalid Bearer ...")
                && !error.contains("hunter")
                && !error.contains("/v4"),
            "{error}"
        );
    }
}

#[tokio::test]
async fn cnames_are_followed_to_their_end_and_a_loop_is_an_error() {
    let socket = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    let api = ProviderApi::Hook(HttpApi {
        url: Sensitive::default(),
        authorization: None,
    });
    let provider = Provider {
        api,
        resolver: Some(socket.local_addr().unwrap()),
        propagation_timeout: None,
    };
    tokio::spawn(async move {
        loop {
            let mut buffer = [0; 512];
            let (length, client) = socket.recv_from(&mut buffer).await.unwrap();
            let request = Message::from_vec(&buffer[..length]).unwrap();
            let mut response = Message::response(request.id, OpCode::Query);
            for (from, to) in [
                ("_c.a.test", "b.test"),
                ("b.test", "C.test"),
                ("loop.test", "loop.test"),
                ("_c.apps.test", "b.test"),
                ("_shoal-wildcard-test.apps.test", "b.test"),
            ] {
                let target = RData::CNAME(CNAME(absolute(to).unwrap()));
                response.add_answer(Record::from_rdata(absolute(from).unwrap(), 60, target));
            }
            socket.send_to(&response.to_vec().unwrap(), client).await.unwrap();
        }
    });
    assert_eq!(follow_cnames(&provider, "_c.a.test").await.unwrap(), "c.test");
    assert_eq!(writable_names(&provider, "_c.a.test").await.unwrap(), ["c.test"]);
    assert_eq!(
        writable_names(&provider, "_c.apps.test").await.unwrap(),
        ["_c.apps.test", "c.test"]
    );
    assert_eq!(follow_cnames(&provider, "_c.d.test").await.unwrap(), "_c.d.test");
    assert!(
        follow_cnames(&provider, "loop.test")
            .await
            .unwrap_err()
            .to_string()
            .contains("more than 8")
    );
}

#[tokio::test]
async fn a_failing_name_server_does_not_mean_that_a_name_has_no_address() {
    let socket = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    let servers = lookup::Servers(vec![socket.local_addr().unwrap()]);
    let address = std::net::Ipv4Addr::new(192, 0, 2, 1);
    tokio::spawn(async move {
        loop {
            let mut buffer = [0; 512];
            let (length, client) = socket.recv_from(&mut buffer).await.unwrap();
            let request = Message::from_vec(&buffer[..length]).unwrap();
            let mut response = Message::response(request.id, OpCode::Query);
            response.metadata.recursion_available = true;
            match request.queries[0].name().to_string().as_str() {
                "referred.test." => response.metadata.recursion_available = false,
                "alias.test." => {
                    let target = absolute("target.test").unwrap();
                    response.add_answer(Record::from_rdata(target, 60, RData::A(address.into())));
                }
                "gone.test." => response.metadata.response_code = ResponseCode::NXDomain,
                _ => response.metadata.response_code = ResponseCode::ServFail,
            }
            socket.send_to(&response.to_vec().unwrap(), client).await.unwrap();
        }
    });
    assert_eq!(servers.addresses("alias.test").await.unwrap(), [address.into()].into());
    assert!(servers.addresses("gone.test").await.unwrap().is_empty());
    assert!(servers.addresses("referred.test").await.is_err());
    assert!(servers.addresses("broken.test").await.is_err());
}
