//! Tests that need the insides of a running broker.

use felix_controlplane::ControlPlane;
use felix_meta::http::{DevTokenSpec, InitializeSpec};
use felix_meta::{CacheSpec, Command, NamespaceSpec, Policy};
use felix_model::{CacheId, ShardIndex};

use super::*;
use crate::logs::registry::open_failed::OpenFailed;

/// Starts a control plane with the caches `t/n/opened` and `t/n/unopened`, and a broker.
async fn node(home: &Path) -> (ControlPlane, Running) {
    let free = "127.0.0.1:0".parse().unwrap();
    let config = felix_controlplane::Config {
        data_dir: home.join("controlplane"),
        bind: free,
        metrics_bind: free,
        ..felix_controlplane::Config::default()
    };
    let plane = ControlPlane::start(config).await.unwrap();
    let rule = |action: &str| Policy {
        subject: "p:broker".into(),
        object: "cluster:*".into(),
        action: action.into(),
    };
    let tenant = "t".parse().unwrap();
    let spec = InitializeSpec {
        policies: vec![rule("node.view"), rule("node.manage")],
        ..InitializeSpec::default()
    };
    plane.initialize(&tenant, spec).await.unwrap();
    let namespace = NamespaceSpec {
        namespace: "n".parse().unwrap(),
        display_name: None,
    };
    let caches = Command::CreateResources {
        tenant_id: tenant.clone(),
        namespace: namespace.namespace.clone(),
        streams: Vec::new(),
        caches: ["opened", "unopened"]
            .map(|name| CacheSpec::new(name.parse().unwrap()))
            .into(),
    };
    for command in [Command::CreateNamespace(tenant.clone(), namespace), caches] {
        plane.authority().submit(command).await.unwrap();
    }
    let wanted = DevTokenSpec {
        principal: "p:broker".into(),
        audience: Some("felix-controlplane".into()),
        ..DevTokenSpec::default()
    };
    let token = plane
        .dev_tokens()
        .mint(&tenant, &wanted)
        .unwrap()
        .felix_token;
    let config = Config {
        listen: free,
        metrics_listen: free,
        data_dir: home.join("broker"),
        controlplane_url: format!("http://{}", plane.addresses().api),
        ..Config::default()
    };
    let embedding = Embedding {
        token: Some(Held::new(&token)),
        ..Embedding::default()
    };
    (plane, start(config, embedding).await.unwrap())
}

#[tokio::test(flavor = "multi_thread")]
async fn no_shard_opens_once_shutdown_has_begun() {
    let home = tempfile::tempdir().unwrap();
    let (_plane, Running { shared, .. }) = &node(home.path()).await;
    let handle = |name| {
        let id = CacheId::new("t", "n", name).unwrap();
        let spec = follow::cache_spec(&shared.names.catalogue(), &id, &shared.config);
        shared.caches.handle(spec.unwrap())
    };
    let before = handle("opened");
    shared.caches.open(&before, ShardIndex(0)).await.unwrap();
    assert_eq!(shared.caches.close_all().await, 0);
    assert!(Arc::ptr_eq(&before, &handle("opened")), "the same locks");
    for name in ["opened", "unopened"] {
        let opened = shared.caches.open(&handle(name), ShardIndex(0)).await;
        assert!(matches!(opened, Err(OpenFailed::Stopping)), "{opened:?}");
    }
}
