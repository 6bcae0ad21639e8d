//! Tests grants on transactional ids.

use felix_auth::{
    Action, Ask, Audience, Object, Permission, Permissions, Resource, expand, explain, narrow,
};

#[test]
fn an_id_with_slashes_colons_and_spaces_reads_back_as_written() {
    for id in ["*", "app-*", "app-0_1", "a/b:c d", "/", "Sink: out/é-*"] {
        let text = format!("transaction:t/{id}");
        assert_eq!(text.parse::<Object>().unwrap().to_string(), text);
    }
}

#[test]
fn an_object_needs_one_tenant_and_an_id_whose_only_star_is_last() {
    for rest in ["", "t", "t/", "/id", "*", "*/*", "t*/id", "t/a*b", "t/**"] {
        let text = format!("transaction:{rest}");
        assert!(text.parse::<Object>().is_err(), "{text} was accepted");
    }
}

#[test]
fn a_grant_covers_one_id_a_prefix_or_all_ids_of_its_tenant() {
    for (object, id, expected) in [
        ("t/app", "app", true),
        ("t/app", "app-1", false),
        ("t/app-*", "app-", true),
        ("t/app-*", "app-a*b/c:d", true),
        ("t/app-*", "app", false),
        ("t/app-*", "*", false),
        ("t/*", "anything", true),
        ("other/*", "anything", false),
    ] {
        let grant = format!("transaction.use:transaction:{object}");
        let held = Permissions::compile_claim("t", [grant.as_str()]);
        assert_eq!(allows(&held, id), expected, "{object} for {id}");
    }
}

#[test]
fn only_managing_the_tenant_implies_its_ids() {
    for (grant, expected) in [
        ("tenant.manage:tenant:t", true),
        ("tenant.manage:cluster:*", false),
        ("ns.manage:namespace:t/*", false),
        ("stream.publish:stream:t/*/*", false),
    ] {
        let expanded = expand(&[grant.parse().unwrap()], Audience::Broker);
        let held = Permissions::compile("t", expanded);
        assert_eq!(allows(&held, "app"), expected, "{grant}");
    }
}

#[test]
fn narrowing_keeps_the_ids_that_are_both_held_and_requested() {
    let grants = |ids: &[&str]| -> Vec<Permission> {
        let grant = |id| format!("transaction.use:transaction:t/{id}").parse();
        ids.iter().map(|id| grant(id).unwrap()).collect()
    };
    let ask = Ask {
        permissions: grants(&["app-eu-*", "jo*", "other"]),
        ..Ask::default()
    };
    let kept = narrow(&grants(&["app-*", "job", "idle"]), &ask);
    assert_eq!(kept, Ok(grants(&["app-eu-*", "job"])));
}

#[test]
fn rules_on_ids_are_within_the_tenant_but_within_no_namespace() {
    let ids: Object = "transaction:t/app-*".parse().unwrap();
    for (scope, expected) in [
        ("tenant:t", true),
        ("transaction:t/a*", true),
        ("transaction:t/app-1*", false),
        ("namespace:t/*", false),
        ("tenant:other", false),
    ] {
        let holds = scope.parse::<Object>().unwrap().holds(&ids);
        assert_eq!(holds, expected, "{scope}");
    }
}

/// Also checks that the explanation agrees.
fn allows(held: &Permissions, id: &str) -> bool {
    let (action, resource) = (
        Action::TransactionUse,
        Resource::Transaction { tenant: "t", id },
    );
    let allowed = held.allows(action, &resource);
    assert_eq!(explain(held, action, &resource).is_allowed(), allowed);
    allowed
}
