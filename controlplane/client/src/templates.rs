//! Templates of namespaces, and the rooms that are opened by them.

use felix_meta::http::ResourcesAnswer;
use felix_meta::{TemplateRecord, TemplateSpec};
use felix_model::{Namespace, TenantId};

use crate::api::{Api, Made, below};
use crate::call::CallFailed;

impl Api {
    /// All templates of a namespace.
    pub async fn templates(
        &self,
        tenant: &TenantId,
        namespace: &Namespace,
    ) -> Result<Vec<TemplateRecord>, CallFailed> {
        self.all(below(tenant, namespace).templates()).await
    }

    /// One template.
    pub async fn template(
        &self,
        tenant: &TenantId,
        namespace: &Namespace,
        template: &str,
    ) -> Result<TemplateRecord, CallFailed> {
        let route = below(tenant, namespace).template(template);
        self.caller.read(route).await
    }

    /// Sets a template, in place of the one of the same name.
    pub async fn set_template(
        &self,
        tenant: &TenantId,
        namespace: &Namespace,
        template: &str,
        spec: &TemplateSpec,
    ) -> Result<TemplateRecord, CallFailed> {
        let route = below(tenant, namespace).set_template(template, spec);
        self.caller.read(route).await
    }

    /// Removes a template; its rooms stay.
    pub async fn remove_template(
        &self,
        tenant: &TenantId,
        namespace: &Namespace,
        template: &str,
    ) -> Result<(), CallFailed> {
        let route = below(tenant, namespace).delete("template", template);
        self.caller.send_only(route).await
    }

    /// Opens the room of a scope: what is missing of it is made, all at once, and can be used when this returns. Opening
    /// it again makes nothing. The token must be good for the control plane and hold `template.use` over the namespace
    /// and some right of use on each of the room's streams and caches.
    ///
    /// # Errors
    /// [`CallFailed`]; `409` when there are as many rooms as allowed, `404` when there is no such template.
    pub async fn open_room(
        &self,
        tenant: &TenantId,
        namespace: &Namespace,
        template: &str,
        scope: &str,
    ) -> Result<Made<ResourcesAnswer>, CallFailed> {
        let route = below(tenant, namespace).open_room(template, scope);
        self.make(route).await
    }
}
