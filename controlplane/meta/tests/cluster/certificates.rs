//! Rotation of the hosts' authority.

use std::collections::BTreeSet;

use felix_meta::{
    Catalogue, CertificateAuthority, CertificateCommand, Certificates, Command, Decision,
    HostRecord, Refused,
};
use proptest::prelude::*;

use super::World;

#[test]
fn a_rotation_waits_for_a_down_host_but_not_for_a_plain_broker() {
    let mut world = World::new(3);
    world.down(2);
    let mut catalogue = with_authority(world);
    run(&mut catalogue, CertificateCommand::Begin(authority("new"))).unwrap();
    run(&mut catalogue, CertificateCommand::Finish).unwrap();
    for _ in 0..3 {
        report(&mut catalogue, 1, u64::MAX);
    }
    let certificates = catalogue.certificates().unwrap();
    assert_eq!(certificates.trusted_pem(), "old,new,");
    assert_eq!(catalogue.hosts_behind(certificates)[0].as_str(), "b2");
    for host in [2, 1, 2] {
        report(&mut catalogue, host, u64::MAX);
    }
    assert_eq!(catalogue.certificates().unwrap().trusted_pem(), "new,");
    assert_eq!(catalogue.for_nodes().certificates(), None);
}

#[test]
fn a_report_does_not_change_the_address_that_a_host_was_admitted_with() {
    let mut catalogue = with_authority(World::new(1));
    let admit = CertificateCommand::Admit("b1".parse().unwrap(), "admitted".into());
    run(&mut catalogue, admit).unwrap();
    report(&mut catalogue, 1, 1);
    let hosts = &catalogue.certificates().unwrap().hosts;
    assert_eq!(hosts["b1"].address, "admitted");
}

#[test]
fn a_host_keeps_its_first_key_until_it_is_replaced() {
    let mut catalogue = with_authority(World::new(1));
    let name = || "b1".parse().unwrap();
    for key in ["first", "second"] {
        run(
            &mut catalogue,
            CertificateCommand::Enrol(name(), key.into()),
        )
        .unwrap();
        assert_eq!(catalogue.host_key(&name()), Some("first"));
    }
    run(
        &mut catalogue,
        CertificateCommand::Admit(name(), "new".into()),
    )
    .unwrap();
    assert_eq!(catalogue.host_key(&name()), None);
}

proptest! {
    #![proptest_config(ProptestConfig {
        rng_seed: proptest::test_runner::RngSeed::Fixed(1),
        ..ProptestConfig::default()
    })]

    /// Hosts load and report at any moment, while an operator begins, finishes and cancels rotations.
    #[test]
    fn every_host_always_trusts_every_other(steps in prop::collection::vec((0..9, 1..=3_u32), 80)) {
        let mut catalogue = with_authority(World::new(3));
        let mut served: Vec<Certificates> = vec![catalogue.certificates().unwrap().clone(); 3];
        (1..=3).for_each(|host| report(&mut catalogue, host, 1));
        for (at, (step, host)) in steps.into_iter().enumerate() {
            let now = catalogue.certificates().unwrap().clone();
            let next = now.next().map(|next| next.id.clone()).unwrap_or_default();
            match step {
                0 => drop(run(&mut catalogue, CertificateCommand::Begin(authority(&format!("<{at}>"))))),
                1 => drop(run(&mut catalogue, CertificateCommand::Finish)),
                2 => drop(run(&mut catalogue, CertificateCommand::Cancel(next))),
                3..=5 => served[host as usize - 1] = now,
                _ => report(&mut catalogue, host, served[host as usize - 1].version),
            }
            for (one, other) in served.iter().flat_map(|one| served.iter().map(move |other| (one, other))) {
                prop_assert!(one.trusted_pem().contains(&other.signer.pem), "{one:?} {other:?}");
            }
        }
    }
}

fn with_authority(world: World) -> Catalogue {
    let mut catalogue = world.0;
    let create = CertificateCommand::Create(authority("old"), BTreeSet::new());
    run(&mut catalogue, create).unwrap();
    catalogue
}

fn authority(id: &str) -> CertificateAuthority {
    let (id, pem) = (id.to_owned(), format!("{id},"));
    CertificateAuthority { id, pem }
}

fn report(catalogue: &mut Catalogue, host: u32, version: u64) {
    let (name, address) = (format!("b{host}").parse().unwrap(), "registered".into());
    let record = HostRecord { address, version };
    run(catalogue, CertificateCommand::Report(name, record)).unwrap();
}

fn run(catalogue: &mut Catalogue, command: CertificateCommand) -> Result<(), Refused> {
    if let Decision::Change(event) = catalogue.decide(&Command::Certificates(command))? {
        catalogue.apply(&event);
    }
    Ok(())
}
