//! `namespace ls | info | create | rm`.

use felix_controlplane_client::routes::{self, TenantRoutes};
use felix_meta::NamespaceRecord;
use serde_json::json;

use super::App;
use super::collection::pick;
use crate::api::Api;
use crate::cli::NamespaceCommand;
use crate::confirm;
use crate::exit::Failure;
use crate::output::{Field, Report};

const FIELDS: &[Field] = &[
    Field::plain("namespace"),
    Field::plain("tenant_id"),
    Field::plain("display_name"),
];

pub(super) async fn run(app: &App, command: NamespaceCommand) -> Result<(), Failure> {
    if let NamespaceCommand::Template(command) = command {
        return super::template::run(app, command).await;
    }
    let settings = app.settings()?;
    let api = app.controlplane(&settings).await?;
    let tenant = routes::tenant(settings.tenant()?);
    match command {
        // Handled above.
        NamespaceCommand::Template(_) => Ok(()),
        NamespaceCommand::Ls => {
            let all = api.fetch_all(tenant.namespaces()).await?;
            Ok(app
                .output
                .report(&Report::list("felixctl.namespace.ls/1", FIELDS, all))?)
        }
        NamespaceCommand::Info { name } => {
            let found = find(&api, &tenant, &name).await?;
            Ok(app
                .output
                .report(&Report::one("felixctl.namespace.info/1", FIELDS, &found))?)
        }
        NamespaceCommand::Create(create) => {
            let display_name = create.display_name.as_deref().unwrap_or(&create.name);
            let body = json!({ "namespace": create.name, "display_name": display_name });
            let (created, namespace) = api.fetch_made(tenant.create_namespace(&body)).await?;
            app.output
                .say(&format!("namespace {} {}", create.name, created.outcome()))?;
            Ok(app.output.report(&Report::one(
                "felixctl.namespace.info/1",
                FIELDS,
                &namespace,
            ))?)
        }
        NamespaceCommand::Rm { name, yes } => {
            find(&api, &tenant, &name).await?;
            let what = format!("namespace {name} with its streams and caches");
            confirm::destroy(&what, &name, yes.into())?;
            api.call(tenant.delete_namespace(&name)).await?;
            Ok(app.output.say(&format!("namespace {name} is removed"))?)
        }
    }
}

/// Finds a namespace by searching the listing, because the control plane has no route for a single namespace.
async fn find(
    api: &Api,
    tenant: &TenantRoutes,
    namespace: &str,
) -> Result<NamespaceRecord, Failure> {
    let all = api.fetch_all(tenant.namespaces()).await?;
    pick(&all, |it| it.namespace.as_str(), namespace, "namespace")
}
