//! Calls for a namespace's templates and their rooms.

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

    /// Creates or replaces a template.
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

    /// Opens a room by creating its missing streams and caches atomically. They are usable when this returns. The token
    /// must be for the control plane, with `template.use` on the namespace and a right to use each of the room's
    /// streams and caches.
    ///
    /// # Errors
    /// [`CallFailed`], with `409` if the limit on rooms is reached and `404` if the template does not exist.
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
