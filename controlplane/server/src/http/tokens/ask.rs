//! Parses the audience and permissions that a client requests for a token.

use std::fmt::Display;
use std::str::FromStr;

use felix_auth::{Action, Ask, Audience, Held, NarrowRefused, Object, Permission, expand, narrow};
use felix_meta::SessionAsk;
use felix_meta::http::{ExchangeSpec, NO_PERMISSIONS};
use felix_meta::limits::SESSION_ITEMS_MAX;

use crate::app::App;
use crate::http::error::Refusal;
use crate::http::fleet::check_enabled;

/// The requested audience and permissions of a token. They stay fixed for the whole session.
#[derive(Clone, Debug)]
pub(super) struct TokenScope {
    pub(super) audience: Audience,
    narrowing: Ask,
    /// Whether the token has no permissions. Such a token can only open a connection that carries other users' tokens.
    connection_only: bool,
}

impl TokenScope {
    /// Parses the body of a token exchange request.
    pub(super) fn of_exchange(spec: &ExchangeSpec) -> Result<(Self, SessionAsk), Refusal> {
        let stored = stored(spec)?;
        Ok((Self::read(spec.audience.as_deref(), &stored)?, stored))
    }

    /// Parses a requested scope, which is either stored in a session or comes from a request for a development token.
    pub(super) fn read(audience: Option<&str>, asked: &SessionAsk) -> Result<Self, Refusal> {
        let pairs = asked.permissions.as_deref().unwrap_or_default();
        let wanted = Self {
            audience: read_audience(audience)?,
            narrowing: Ask {
                requested: all::<Action>("requested", &asked.requested)?,
                resources: all("resources", &asked.resources)?,
                permissions: all("permissions", pairs)?,
            },
            connection_only: asked.permissions.as_deref().is_some_and(<[_]>::is_empty),
        };
        if wanted.connection_only && wanted.audience != Audience::Broker {
            let message = "a token without permissions must have the audience felix-broker";
            return Err(Refusal::invalid(message));
        }
        Ok(wanted)
    }

    /// Returns the principal's permissions, reduced to those that the client requested.
    pub(super) fn narrow(&self, app: &App, held: &Held) -> Result<Vec<Permission>, Refusal> {
        if self.connection_only {
            let acts_for_others = held
                .permissions
                .iter()
                .any(|grant| grant.action == Action::TokenDelegate);
            return acts_for_others.then(Vec::new).ok_or_else(nothing_left);
        }
        let expanded = expand(&held.permissions, self.audience);
        let paired = self.narrowing.permissions.iter().map(|pair| &pair.object);
        let mut objects = self.narrowing.resources.iter().chain(paired);
        if objects.any(Object::is_prefix_of_caches) {
            check_enabled(app, felix_meta::SAFE_DEFAULTS)?;
        }
        narrow(&expanded, &self.narrowing).map_err(|refused| match refused {
            NarrowRefused::NothingLeft => nothing_left(),
            NarrowRefused::PairsNotAlone => Refusal::invalid(refused.to_string()),
        })
    }
}

pub(super) fn nothing_left() -> Refusal {
    Refusal {
        reason: Some(NO_PERMISSIONS),
        ..Refusal::forbidden("no permissions")
    }
}

/// Checks that an exchange's fields are consistent, and converts them to the form that the session stores.
fn stored(spec: &ExchangeSpec) -> Result<SessionAsk, Refusal> {
    let resources = spec.resources.clone().unwrap_or_default();
    match (&spec.requested, &spec.permissions) {
        (requested, Some(pairs)) => {
            let alone = requested.as_deref().is_some_and(<[_]>::is_empty) && resources.is_empty();
            if !alone {
                return Err(Refusal::invalid(
                    "`permissions` must be sent with `\"requested\": []` and without `resources`",
                ));
            }
            Ok(SessionAsk {
                permissions: Some(pairs.clone()),
                ..SessionAsk::default()
            })
        }
        (Some(requested), None) if requested.is_empty() => Err(nothing_left()),
        (requested, None) => Ok(SessionAsk {
            requested: requested.clone().unwrap_or_default(),
            resources,
            permissions: None,
        }),
    }
}

pub(super) fn read_audience(text: Option<&str>) -> Result<Audience, Refusal> {
    text.map_or(Ok(Audience::Broker), |text| {
        text.parse()
            .map_err(|_| Refusal::invalid("`audience` must be felix-broker or felix-controlplane"))
    })
}

/// Parses a list from the body. Its length is limited, because each item is checked against every grant.
pub(super) fn all<T: FromStr<Err: Display>>(
    field: &str,
    texts: &[String],
) -> Result<Vec<T>, Refusal> {
    if texts.len() > SESSION_ITEMS_MAX {
        let message = format!(
            "`{field}` has {} items, more than {SESSION_ITEMS_MAX}",
            texts.len()
        );
        return Err(Refusal::invalid(message));
    }
    texts
        .iter()
        .map(|text| {
            text.parse()
                .map_err(|error| Refusal::invalid(format!("`{field}`: {error}")))
        })
        .collect()
}
