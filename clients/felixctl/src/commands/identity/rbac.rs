//! `rbac policy | grouping`.

use felix_auth::{Action, Object, Permission};
use felix_meta::{Grouping, Policy};
use felix_model::close_matches;

use super::grant_check::{check_object, check_principal, check_role};
use super::roles::Roles;
use super::tenant;
use crate::cli::{GroupingCommand, GroupingRule, PolicyCommand, PolicyRule, RbacCommand};
use crate::commands::App;
use crate::confirm;
use crate::exit::Failure;
use crate::output::{Field, Report};

const POLICY: &[Field] = &[
    Field::plain("subject"),
    Field::plain("object"),
    Field::plain("action"),
];
const GROUPING: &[Field] = &[Field::plain("user"), Field::plain("role")];

pub(in crate::commands) async fn run(app: &App, command: RbacCommand) -> Result<(), Failure> {
    match command {
        RbacCommand::Actions => super::actions::list(app),
        RbacCommand::Policy(command) => policy(app, command).await,
        RbacCommand::Grouping(command) => grouping(app, command).await,
    }
}

async fn policy(app: &App, command: PolicyCommand) -> Result<(), Failure> {
    match command {
        PolicyCommand::Ls { subject } => {
            let (api, routes) = tenant(app).await?;
            let mut rules = api.fetch_all(routes.policies()).await?;
            rules.retain(|rule| is(&rule.subject, subject.as_deref()));
            Ok(app
                .output
                .report(&Report::list("felixctl.rbac.policy.ls/1", POLICY, rules))?)
        }
        PolicyCommand::Add(rule) => {
            let Permission { action, object } = check(&rule)?;
            let (api, routes) = tenant(app).await?;
            let tenant = app.settings()?.tenant()?.to_owned();
            let added = api.call(routes.add_policy(&policy_body(&rule))).await;
            added.map_err(|failure| match object.tenant() {
                Some(other) if other != tenant => failure.with_hint(format!(
                    "the object is in tenant {other}, but the rule would be added to tenant {tenant}"
                )),
                _ => failure,
            })?;
            check_role(app.output, &api, &routes, &rule.subject).await;
            check_principal(app.output, &api, &routes, &rule.subject).await;
            check_object(app.output, action, &object);
            let PolicyRule {
                subject,
                object,
                action,
            } = rule;
            Ok(app.output.say(&format!(
                "{subject} may {action} on {object}, starting with each holder's next token"
            ))?)
        }
        PolicyCommand::Rm { rule, yes } => {
            let (api, routes) = tenant(app).await?;
            let what = format!("the rule {} {} {}", rule.subject, rule.object, rule.action);
            confirm::destroy(&what, &rule.subject, yes.into())?;
            api.call(routes.remove_policy(&policy_body(&rule))).await?;
            Ok(app.output.say(&format!(
                "removed {what}; tokens that carry it are refused within seconds"
            ))?)
        }
    }
}

async fn grouping(app: &App, command: GroupingCommand) -> Result<(), Failure> {
    match command {
        GroupingCommand::Ls { user, role } => {
            let (api, routes) = tenant(app).await?;
            let mut rules = api.fetch_all(routes.groupings()).await?;
            rules.retain(|rule| is(&rule.user, user.as_deref()) && is(&rule.role, role.as_deref()));
            Ok(app.output.report(&Report::list(
                "felixctl.rbac.grouping.ls/1",
                GROUPING,
                rules,
            ))?)
        }
        GroupingCommand::Add(rule) => {
            let (api, routes) = tenant(app).await?;
            let roles = Roles::read(&api, &routes).await?;
            roles
                .define_if_ready(app.output, &api, app.settings()?.tenant()?, &rule.role)
                .await?;
            api.call(routes.add_grouping(&grouping_body(&rule))).await?;
            check_role(app.output, &api, &routes, &rule.role).await;
            let GroupingRule { user, role } = rule;
            check_principal(app.output, &api, &routes, &user).await;
            if role.starts_with("sa:") {
                app.output.warn(&format!(
                    "{role} is a service account, not a role; the principal comes first, and then its role"
                ));
            }
            Ok(app
                .output
                .say(&format!("{user} has {role}, starting with the next token"))?)
        }
        GroupingCommand::Rm { rule, yes } => {
            let (api, routes) = tenant(app).await?;
            let what = format!("{} from {}", rule.role, rule.user);
            confirm::destroy(&what, &rule.role, yes.into())?;
            api.call(routes.remove_grouping(&grouping_body(&rule)))
                .await?;
            Ok(app.output.say(&format!(
                "removed {what}; tokens that carry it are refused within seconds"
            ))?)
        }
    }
}

fn is(name: &str, wanted: Option<&str>) -> bool {
    wanted.is_none_or(|wanted| name == wanted)
}

fn policy_body(rule: &PolicyRule) -> Policy {
    Policy {
        subject: rule.subject.clone(),
        object: rule.object.clone(),
        action: rule.action.clone(),
    }
}

fn grouping_body(rule: &GroupingRule) -> Grouping {
    let GroupingRule { user, role } = rule.clone();
    Grouping { user, role }
}

/// Validates a rule before it is sent, so that the error can suggest the right spelling.
fn check(rule: &PolicyRule) -> Result<Permission, Failure> {
    let action: Action = rule
        .action
        .parse()
        .map_err(|unknown: felix_auth::UnknownAction| {
            let names = Action::ALL.iter().map(|action| action.name());
            Failure::usage(unknown.to_string()).with_matches(close_matches(&unknown.0, names))
        })?;
    let object: Object = rule.object.parse().map_err(|bad: felix_auth::BadObject| {
        Failure::usage(format!("{:?} is not an object: {bad}", rule.object))
            .with_hint("for example stream:TENANT/default/orders or stream:TENANT/default/room.*")
    })?;
    Permission::new(action, object).map_err(|bad| Failure::usage(bad.to_string()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_misspelt_rule_is_refused_before_it_is_sent() {
        let rule = |object: &str, action: &str| PolicyRule {
            subject: "role:w".into(),
            object: object.into(),
            action: action.into(),
        };
        assert!(check(&rule("stream:dev/default/room.*", "stream.publish")).is_ok());
        let slip = check(&rule("stream:dev/default/x", "stream.publsh")).expect_err("a slip");
        assert_eq!(slip.did_you_mean, ["stream.publish"]);
        assert!(check(&rule("stream:*", "stream.publish")).is_err());
        assert!(check(&rule("cache:dev/default/c/k", "cache.manage")).is_err());
    }
}
