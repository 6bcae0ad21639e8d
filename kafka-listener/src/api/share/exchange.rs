//! ShareFetch and ShareAcknowledge. Both acknowledge records, and a fetch acquires new ones at the same time.

use std::sync::Arc;

use futures_util::future::join;
use tokio::sync::OwnedMutexGuard;
use tokio::time::{Instant, sleep, timeout};

use super::super::admin::Refused;
use super::super::{Call, EncodedResponse, RequestContext, Unreadable};
use super::request::{CLOSE, Limits, OPEN, Request};
use super::response::Response;
use super::sessions::{self, Session};
use super::settings::GroupSettings;
use super::{acknowledge, acquire, calls};
use crate::connection::Work;
use crate::limits::{
    REFRESH_WAIT_MAX, SHARE_GROUP_NAME_BYTES_MAX, SHARE_RETRY_PAUSE, SHARE_SETTINGS_AGE_MAX,
};
use crate::wire::codes::{
    COORDINATOR_NOT_AVAILABLE, INVALID_REQUEST, INVALID_SHARE_SESSION_EPOCH, NOT_COORDINATOR,
    SHARE_SESSION_NOT_FOUND,
};

/// Decodes a request and returns the future that answers it.
pub(in super::super) fn begin(
    context: &Arc<RequestContext>,
    call: Call,
) -> Result<Work<EncodedResponse>, Unreadable> {
    let head = call.head.clone();
    let request = Request::read(call)?;
    let context = Arc::clone(context);
    Ok(Box::pin(async move {
        let response = serve(&context, request)
            .await
            .unwrap_or_else(|refused| Response {
                refused: Some(refused),
                ..Response::default()
            });
        response.encode(&head)
    }))
}

/// Checks that the bytes are a request.
pub(in super::super) fn readable(call: Call) -> Result<(), Unreadable> {
    Ok(Request::read(call).map(drop)?)
}

async fn serve(context: &RequestContext, request: Request) -> Result<Response, Refused> {
    check(&request)?;
    let mut session = enter(context, &request).await?;
    let settings = GroupSettings::of(&session.state);
    let settlements = acknowledge::plan(&mut session, &request, &settings);
    let limits = request
        .limits
        .filter(|_| request.epoch != CLOSE && !request.renews);
    let acknowledged = acknowledge::settle(context, &request, &settings, settlements);
    let acquired = acquire::fetch(context, &mut session, &settings, limits.unwrap_or_default());
    let (acknowledged, acquired) = Box::pin(join(acknowledged, acquired)).await;
    if request.epoch == CLOSE {
        session.release(sessions::SessionEnd::Closed).await;
    }
    let mut response = Response {
        lock_ms: settings.lock_ms,
        ..Response::default()
    };
    for (partition, result) in acknowledged {
        response
            .partitions
            .entry(partition)
            .or_default()
            .acknowledged = result;
    }
    for (partition, result) in acquired {
        response.partitions.entry(partition).or_default().acquired = result;
    }
    Ok(response)
}

fn check(request: &Request) -> Result<(), Refused> {
    let invalid = |message: &str| Err(Refused::new(INVALID_REQUEST, message));
    if !(1..=SHARE_GROUP_NAME_BYTES_MAX).contains(&request.member.as_str().len()) {
        return invalid(&format!(
            "a member's id must have 1 to {SHARE_GROUP_NAME_BYTES_MAX} bytes"
        ));
    }
    if request.renews && request.limits.is_some_and(|it| it != Limits::default()) {
        return invalid("a fetch that renews locks must ask for no records");
    }
    if request.epoch == OPEN && request.limits.is_none() {
        return Err(INVALID_SHARE_SESSION_EPOCH.into());
    }
    if request.epoch == OPEN && request.partitions.values().any(|it| !it.is_empty()) {
        return invalid("the request that opens a session cannot acknowledge records");
    }
    Ok(())
}

/// Returns the request's session, with settings that are reasonably fresh.
async fn enter(
    context: &RequestContext,
    request: &Request,
) -> Result<OwnedMutexGuard<Session>, Refused> {
    let state = || Box::pin(calls::state(context, &request.group));
    if request.epoch == OPEN {
        let opened = async { sessions::open(context, request, state().await?).await };
        return match opened.await {
            Ok(session) => Ok(session),
            Err(refused) => {
                // Clients try again at once.
                sleep(SHARE_RETRY_PAUSE).await;
                Err(match refused.code {
                    COORDINATOR_NOT_AVAILABLE | NOT_COORDINATOR => SHARE_SESSION_NOT_FOUND.into(),
                    _ => refused,
                })
            }
        };
    }
    let mut session = sessions::resume(context, request).await?;
    if session.state_at.elapsed() >= SHARE_SETTINGS_AGE_MAX {
        // Work goes on with the old settings while the coordinator is away.
        if let Ok(Ok(state)) = timeout(REFRESH_WAIT_MAX, state()).await {
            session.state = state;
        }
        session.state_at = Instant::now();
    }
    Ok(session)
}
