//! Gets tokens from a function in the host language. The host waits in a `next` call until the client needs a token.

use felix_client::TokenSource;
use tokio::sync::{Mutex, mpsc, oneshot};

use crate::args::Args;
use crate::failure::Outcome;

type Request = oneshot::Sender<Result<String, String>>;

/// The host language's end of a token provider.
#[derive(Debug)]
pub(crate) struct Tokens(Mutex<(mpsc::UnboundedReceiver<Request>, Option<Request>)>);

impl Tokens {
    pub(crate) fn new() -> (Self, TokenSource) {
        let (requests, queue) = mpsc::unbounded_channel();
        let source = TokenSource::provider(move || {
            let (request, answer) = oneshot::channel();
            let _ = requests.send(request);
            async move {
                let stopped = |_| Err("the token provider has stopped".to_owned());
                answer.await.unwrap_or_else(stopped)
            }
        });
        (Self(Mutex::new((queue, None))), source)
    }

    /// Answers the pending token request with the `token` or `error` argument, and waits for the next request. Returns
    /// false when no more requests will come.
    pub(crate) async fn next(&self, mut args: Args) -> Outcome {
        let (queue, current) = &mut *self.0.lock().await;
        if let Some(request) = current.take() {
            let error = args.optional("error")?;
            let error = error.unwrap_or_else(|| "it did not return a string".to_owned());
            let _ = request.send(args.text("token").map_err(|_| error));
        }
        *current = queue.recv().await;
        Ok(current.is_some().into())
    }
}
