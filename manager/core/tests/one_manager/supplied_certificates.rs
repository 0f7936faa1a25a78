//! Tests of certificates from secrets: what is refused, and what the nodes serve.

use std::time::Duration;

use rcgen::{BasicConstraints, CertificateParams, CustomExtension, DnType, IsCa, Issuer, KeyPair, date_time_ymd};
use shoal_manager_core::Input;
use shoal_manager_core::routes::certificates::starting_point;
use shoal_manager_core::routes::{Leaf, certificate_status};
use shoal_proto::format::FormatVersion;
use shoal_proto::model::{
    CertificateSubject, ControlRequest, Id, Issued, NodeDescription, Release, ReleasePolicy, ReleaseTarget, RevisionId,
    RouteKey, RouteRecord, SecretOrConfig, SecretOrConfigKind, SecretOrConfigSpec, ServiceSpec, StackSpecs, Timestamp,
};

use super::host::{TestHost, description, web};
use super::routes::{Outcome, assert_refused, create, labels, swarm};

const KIND: SecretOrConfigKind = SecretOrConfigKind::Secret;

/// The host's clock is in 2023.
fn certificate_for(name: &str, years: [i32; 2]) -> [String; 2] {
    let mut params = CertificateParams::new([name.to_owned()]).unwrap();
    [params.not_before, params.not_after] = years.map(|year| date_time_ymd(year, 1, 1));
    let key = KeyPair::generate().unwrap();
    [params.self_signed(&key).unwrap().pem(), key.serialize_pem()]
}

fn valid(name: &str) -> String {
    certificate_for(name, [2020, 2030]).concat()
}

fn secret(name: &str, pem: &str) -> SecretOrConfigSpec {
    SecretOrConfigSpec {
        name: name.to_owned(),
        data: pem.as_bytes().to_vec().into(),
        ..Default::default()
    }
}

pub(super) fn put(host: &mut TestHost, name: &str, pem: &str) -> Outcome {
    let spec = Box::new(secret(name, pem));
    host.request(
        match host
            .plane
            .tables()
            .secret_or_config_named(KIND, name)
            .map(|it| it.meta.version)
        {
            Some(version) => ControlRequest::UpdateSecretOrConfig {
                kind: KIND,
                reference: name.to_owned(),
                version,
                spec,
            },
            None => ControlRequest::CreateSecretOrConfig { kind: KIND, spec },
        },
    )
}

fn served(host: &TestHost, name: &str) -> String {
    let RouteRecord::Host(record) = &host.routes.0[&RouteKey::Host(name.to_owned())] else {
        panic!("not a host")
    };
    String::from_utf8(record.pem.reveal().to_vec()).unwrap()
}

#[test]
fn a_certificate_that_does_not_fit_is_refused_however_it_arrives() {
    let [chain, _] = certificate_for("a.com", [2020, 2030]);
    let [_, other_key] = certificate_for("a.com", [2020, 2030]);
    let route = "a.com:80 shoal.route.certificate=tls com.docker.stack.namespace=s";
    for (pem, reason) in [
        (valid("b.com"), "is for b.com, and not for a.com"),
        (chain + &other_key, "the key does not suit"),
        (certificate_for("a.com", [2020, 2021]).concat(), "expired at 2021-01-01"),
        (
            certificate_for("a.com", [2029, 2030]).concat(),
            "not valid before 2029-01-01",
        ),
    ] {
        let mut host = swarm();
        put(&mut host, "tls", &pem).unwrap();
        assert_refused(create(&mut host, "s_web", route), reason);
        let good = valid("a.com");
        let with_mark = format!("\u{feff}{good}");
        put(&mut host, "tls", &with_mark).unwrap();
        create(&mut host, "s_web", route).unwrap();
        assert_refused(put(&mut host, "tls", &pem), reason);
        assert_refused(put(&mut host, "s_tls", &pem), reason);
        assert_eq!(served(&host, "a.com"), good);
        let stored = host.plane.tables().secret_or_config_named(KIND, "tls").unwrap();
        assert_eq!(stored.spec.data.reveal(), with_mark.as_bytes());
    }
}

#[test]
fn a_release_can_change_a_host_with_its_certificate_and_go_back() {
    let mut host = swarm();
    let release = |host: &mut TestHost, name: &str, pem: &str, timeout| {
        let labels = labels(&format!("shoal.route={name}:80 shoal.route.certificate=tls"));
        let spec = ServiceSpec {
            labels,
            endpoint: Default::default(),
            ..web(u64::from(name == "b.com"))
        };
        let specs = StackSpecs {
            secrets_and_configs: vec![(KIND, secret("tls", pem))],
            services: vec![(spec, Vec::new())],
            ..StackSpecs::default()
        };
        let release = Box::new(Release {
            id: RevisionId::from_random(host.plane.tables().index().into()),
            stack: "s".to_owned(),
            policy: ReleasePolicy {
                is_atomic: true,
                timeout,
                ..ReleasePolicy::default()
            },
            target: ReleaseTarget::Specs(specs),
        });
        let outcome = host.request(ControlRequest::Release { release });
        host.advance(Duration::from_secs(1));
        outcome
    };
    let [first, second] = ["a.com", "b.com"].map(valid);
    release(&mut host, "a.com", &first, None).unwrap();
    assert_refused(release(&mut host, "a.com", &second, None), "not for a.com");
    release(&mut host, "b.com", &second, Some(Duration::from_secs(5))).unwrap();
    assert_eq!(served(&host, "b.com"), second);
    (0..10).for_each(|_| host.advance(Duration::from_secs(1)));
    assert_eq!(served(&host, "a.com"), first);
}

#[test]
fn a_stored_certificate_for_other_hosts_does_not_displace_an_issued_one() {
    let mut host = swarm();
    put(&mut host, "tls", &valid("a.com")).unwrap();
    create(&mut host, "web", "a.com:80 shoal.route.certificate=tls").unwrap();
    let other = valid("b.com");
    let stored = host.plane.tables().secret_or_config_named(KIND, "tls").unwrap();
    let as_stored_earlier = SecretOrConfig {
        spec: secret("tls", &other),
        ..SecretOrConfig::clone(stored)
    };
    let mut host = host.restart_with(|pending| pending.put(as_stored_earlier));
    host.open_with(super::routes::with_proxy());
    assert_eq!(
        served(&host, "a.com"),
        other,
        "a client that does not verify it keeps working"
    );

    let mut certificate = starting_point(host.plane.tables(), &CertificateSubject::Host("a.com".to_owned()), "");
    certificate.issued = Some(Issued {
        public: "issued".to_owned(),
        ..Issued::default()
    });
    host.request(ControlRequest::PutCertificate {
        certificate: Box::new(certificate),
    })
    .unwrap();
    assert_eq!(served(&host, "a.com"), "issued\n");
}

#[test]
fn a_public_certificate_without_its_intermediate_has_a_problem() {
    let mut ca = CertificateParams::default();
    ca.distinguished_name.push(DnType::CommonName, "intermediate");
    let ca_key = KeyPair::generate().unwrap();
    let intermediate = ca.self_signed(&ca_key).unwrap().pem();
    let issuer = Issuer::new(ca, ca_key);
    // The extension certificatePolicies, with 2.23.140.1.2.1 for a validated domain.
    let policies = vec![0x30, 0x0a, 0x30, 0x08, 0x06, 0x06, 0x67, 0x81, 0x0c, 0x01, 0x02, 0x01];
    let public = vec![CustomExtension::from_oid_content(&[2, 5, 29, 32], policies)];
    for (extensions, chain, is_incomplete) in [
        (public.clone(), "", true),
        (public, intermediate.as_str(), false),
        (Vec::new(), "", false),
    ] {
        let mut params = CertificateParams::new(["a.com".to_owned()]).unwrap();
        params.custom_extensions = extensions;
        params.not_after = date_time_ymd(2030, 1, 1);
        let key = KeyPair::generate().unwrap();
        let leaf = params.signed_by(&key, &issuer).unwrap().pem();
        let mut host = swarm();
        put(&mut host, "tls", &format!("{leaf}{chain}{}", key.serialize_pem())).unwrap();
        create(&mut host, "web", "a.com:80 shoal.route.certificate=tls").unwrap();
        let mut parse = |secret: &SecretOrConfig| Leaf::parse(secret.spec.data.reveal());
        let status = certificate_status(host.plane.tables(), "a.com", host.now, &mut parse).unwrap();
        assert_eq!(status.problem.contains("fullchain.pem"), is_incomplete, "{status:?}");
    }
}

#[test]
fn a_chain_from_another_issuer_has_a_problem() {
    let authority = |name: &str| {
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, name);
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let key = KeyPair::generate().unwrap();
        (params.self_signed(&key).unwrap().pem(), Issuer::new(params, key))
    };
    let (own_chain, issuer) = authority("issuer");
    for (chain, is_incomplete) in [
        (own_chain, false),
        (authority("other").0, true),
        (authority("issuer").0, true),
    ] {
        let mut params = CertificateParams::new(["a.com".to_owned()]).unwrap();
        params.use_authority_key_identifier_extension = true;
        params.not_after = date_time_ymd(2030, 1, 1);
        let key = KeyPair::generate().unwrap();
        let leaf = params.signed_by(&key, &issuer).unwrap().pem();
        let mut host = swarm();
        put(&mut host, "tls", &format!("{leaf}{chain}{}", key.serialize_pem())).unwrap();
        create(&mut host, "web", "a.com:80 shoal.route.certificate=tls").unwrap();
        let mut parse = |secret: &SecretOrConfig| Leaf::parse(secret.spec.data.reveal());
        let status = certificate_status(host.plane.tables(), "a.com", host.now, &mut parse).unwrap();
        assert_eq!(status.problem.contains("fullchain.pem"), is_incomplete, "{status:?}");
    }
}

#[test]
fn a_renewal_may_drop_a_root_but_not_an_intermediate() {
    let authority = |name: &str| {
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, name);
        (params, KeyPair::generate().unwrap())
    };
    for is_root in [true, false] {
        let (ca, ca_key) = authority("issuer");
        let (root, root_key) = authority("root");
        let ca_certificate = if is_root {
            ca.self_signed(&ca_key)
        } else {
            ca.signed_by(&ca_key, &Issuer::new(root, root_key))
        };
        let chain = ca_certificate.unwrap().pem();
        let issuer = Issuer::new(ca, ca_key);
        let issue = |chain: &str| {
            let key = KeyPair::generate().unwrap();
            let mut params = CertificateParams::new(["a.com".to_owned()]).unwrap();
            params.not_after = date_time_ymd(2030, 1, 1);
            params.signed_by(&key, &issuer).unwrap().pem() + chain + &key.serialize_pem()
        };
        let mut host = swarm();
        put(&mut host, "tls", &issue(&chain)).unwrap();
        create(&mut host, "web", "a.com:80 shoal.route.certificate=tls").unwrap();
        put(&mut host, "tls", &issue(&chain)).unwrap();
        let outcome = put(&mut host, "tls", &issue(""));
        if is_root {
            outcome.unwrap();
        } else {
            assert_refused(outcome, "lacks the intermediate certificate");
        }
    }
}

#[test]
fn a_certificate_expires_with_its_intermediate() {
    let mut ca = CertificateParams::default();
    ca.distinguished_name.push(DnType::CommonName, "intermediate");
    let ca_key = KeyPair::generate().unwrap();
    let mut valid_until = |year: i32| {
        ca.not_after = date_time_ymd(year, 1, 1);
        ca.self_signed(&ca_key).unwrap().pem()
    };
    let [expired, expiring, renewed] = [1990, 2040, 2060].map(&mut valid_until);
    let mut params = CertificateParams::new(["a.com".to_owned()]).unwrap();
    params.not_after = date_time_ymd(2060, 1, 1);
    let key = KeyPair::generate().unwrap();
    let leaf = params.signed_by(&key, &Issuer::new(ca, ca_key)).unwrap().pem();
    let in_2050 = Timestamp(date_time_ymd(2050, 1, 1).unix_timestamp() * 1_000_000_000);
    let status_with = |chain: &str| {
        let mut host = swarm();
        put(&mut host, "tls", &format!("{leaf}{chain}{}", key.serialize_pem())).unwrap();
        create(&mut host, "web", "a.com:80 shoal.route.certificate=tls").map(|_| {
            let mut parse = |secret: &SecretOrConfig| Leaf::parse(secret.spec.data.reveal());
            certificate_status(host.plane.tables(), "a.com", in_2050, &mut parse).unwrap()
        })
    };

    let refusal = format!("{:?}", status_with(&expired).unwrap_err());
    assert!(refusal.contains("its issuer expired at 1990"), "{refusal}");
    let status = status_with(&expiring).unwrap();
    assert_eq!(status.state, "expired");
    assert!(status.problem.contains("its issuer"), "{status:?}");
    assert_eq!(status_with(&(expired + &renewed)).unwrap().state, "valid");
}

#[test]
fn only_a_self_signed_certificate_that_replaces_a_cas_is_announced() {
    let mut ca = CertificateParams::default();
    ca.distinguished_name.push(DnType::CommonName, "issuer");
    let issuer = Issuer::new(ca, KeyPair::generate().unwrap());
    let key = KeyPair::generate().unwrap();
    let params = CertificateParams::new(["a.com".to_owned()]).unwrap();
    let issued = params.signed_by(&key, &issuer).unwrap().pem() + &key.serialize_pem();
    let mut host = TestHost::swarm();
    host.open_with(NodeDescription {
        format_version: FormatVersion::CURRENT,
        ..description()
    });
    put(&mut host, "tls", &valid("a.com")).unwrap();
    create(&mut host, "web", "a.com:80 shoal.route.certificate=tls").unwrap();
    for (pem, events) in [(valid("a.com"), 0), (issued, 0), (valid("a.com"), 1)] {
        put(&mut host, "tls", &pem).unwrap();
        host.input(Input::Tick);
        let records = host.plane.tables().problem_records();
        let announced = records.filter(|record| record.problem.title.ends_with("is self-signed"));
        assert_eq!(announced.count(), events);
    }
}

#[test]
fn a_certificate_from_a_staging_ca_or_another_private_one_is_announced() {
    let issued_by = |name: &str| {
        let mut ca = CertificateParams::default();
        ca.distinguished_name.push(DnType::CommonName, name);
        let issuer = Issuer::new(ca, KeyPair::generate().unwrap());
        let key = KeyPair::generate().unwrap();
        let params = CertificateParams::new(["a.com".to_owned()]).unwrap();
        params.signed_by(&key, &issuer).unwrap().pem() + &key.serialize_pem()
    };
    let mut host = TestHost::swarm();
    host.open_with(NodeDescription {
        format_version: FormatVersion::CURRENT,
        ..description()
    });
    put(&mut host, "tls", &issued_by("R10")).unwrap();
    create(&mut host, "web", "a.com:80 shoal.route.certificate=tls").unwrap();
    for (issuer, events) in [
        ("R10", 0),
        ("(STAGING) Wannabe Watercress R11", 1),
        ("R10", 1),
        ("Other", 2),
    ] {
        put(&mut host, "tls", &issued_by(issuer)).unwrap();
        host.input(Input::Tick);
        let records = host.plane.tables().problem_records();
        let announced = records.filter(|record| record.problem.title.starts_with("The new certificate"));
        assert_eq!(announced.count(), events, "{issuer}");
    }
}
