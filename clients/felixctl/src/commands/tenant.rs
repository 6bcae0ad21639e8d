//! `tenant ls | info | create | rm`.

use felix_controlplane_client::routes;
use felix_meta::TenantRecord;
use serde_json::json;

use super::App;
use super::collection::pick;
use crate::api::Api;
use crate::cli::TenantCommand;
use crate::confirm;
use crate::exit::Failure;
use crate::output::{Field, Report};

const FIELDS: &[Field] = &[Field::plain("tenant_id"), Field::plain("display_name")];

pub(super) async fn run(app: &App, command: TenantCommand) -> Result<(), Failure> {
    let api = app.controlplane(&app.settings()?).await?;
    match command {
        TenantCommand::Ls => {
            let all = api.fetch_all(routes::tenants()).await?;
            Ok(app
                .output
                .report(&Report::list("felixctl.tenant.ls/1", FIELDS, all))?)
        }
        TenantCommand::Info { tenant_id } => {
            let found = find(&api, &tenant_id).await?;
            Ok(app
                .output
                .report(&Report::one("felixctl.tenant.info/1", FIELDS, &found))?)
        }
        TenantCommand::Create(create) => {
            let display_name = create.display_name.as_deref().unwrap_or(&create.tenant_id);
            let body = json!({ "tenant_id": create.tenant_id, "display_name": display_name });
            let (created, tenant) = api.fetch_made(routes::create_tenant(&body)).await?;
            app.output.say(&format!(
                "tenant {} {}",
                create.tenant_id,
                created.outcome()
            ))?;
            app.output.note(&format!(
                "its streams and caches need a namespace: `felixctl --tenant {} namespace create default`",
                create.tenant_id
            ));
            Ok(app
                .output
                .report(&Report::one("felixctl.tenant.info/1", FIELDS, &tenant))?)
        }
        TenantCommand::Rm { tenant_id, yes } => {
            find(&api, &tenant_id).await?;
            let what = format!("tenant {tenant_id} with its namespaces, streams, caches and keys");
            confirm::destroy(&what, &tenant_id, yes.into())?;
            api.call(routes::delete_tenant(&tenant_id)).await?;
            Ok(app.output.say(&format!("tenant {tenant_id} is removed"))?)
        }
    }
}

/// Finds a tenant by searching the listing, because the control plane has no route for a single tenant.
async fn find(api: &Api, tenant_id: &str) -> Result<TenantRecord, Failure> {
    let all = api.fetch_all(routes::tenants()).await?;
    pick(&all, |it| it.tenant_id.as_str(), tenant_id, "tenant")
}
