//! Counts the responses of the client service against the node's budget, and carries the events of
//! subscriptions.
//!
//! tonic's encoder keeps a buffer as large as the largest message of a stream for as long as the
//! stream lasts, where no budget can see it. So a subscription encodes its own events, and they are
//! put in front of the empty stream that tonic gets. Must not know what an event says.

use std::convert::Infallible;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::{BufMut, Bytes};
use futures::future::{Either, MapOk, Ready, ready};
use futures::{StreamExt, TryFutureExt};
use http::{Request, Response};
use http_body_util::{BodyExt, BodyStream, StreamBody};
use hyper::body::Frame;
use parking_lot::Mutex;
use prost::Message;
use tokio::sync::mpsc;
use tokio::sync::mpsc::error::TrySendError;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;
use tonic::body::Body;
use tonic::server::NamedService;
use tower::Service;
use tristream_base::memory::{Outlet, Responses};
use tristream_base::net::Caller;
use tristream_proto::codec::PUT;
use tristream_proto::wire::SubscribeEvent;

/// The sending end of a subscription.
pub(super) struct Events {
    messages: mpsc::Sender<Bytes>,
    outlet: Outlet,
}

/// The subscriber has gone.
pub(super) struct Gone;

/// The encoded events of a subscription, as an extension of its response.
#[derive(Clone)]
pub(super) struct Encoded(Arc<Mutex<Option<mpsc::Receiver<Bytes>>>>);

impl Encoded {
    pub(super) fn new(messages: mpsc::Receiver<Bytes>) -> Encoded {
        Encoded(Arc::new(Mutex::new(Some(messages))))
    }
}

impl Events {
    pub(super) fn new(outlet: Outlet) -> (Events, mpsc::Receiver<Bytes>) {
        let (messages, receiver) = mpsc::channel(4);
        (Events { messages, outlet }, receiver)
    }

    /// Sends an event, and waits until the subscriber has taken enough for the next one to be made.
    pub(super) async fn send(&self, event: SubscribeEvent) -> Result<(), Gone> {
        self.messages.send(self.encode(event)).await.map_err(|_| Gone)?;
        tokio::select! {
            () = self.outlet.ready() => Ok(()),
            () = self.closed() => Err(Gone),
        }
    }

    /// Sends an event unless earlier ones still wait.
    pub(super) fn offer(&self, event: SubscribeEvent) -> Result<(), Gone> {
        match self.messages.try_send(self.encode(event)) {
            Err(TrySendError::Closed(_)) => Err(Gone),
            Ok(()) | Err(TrySendError::Full(_)) => Ok(()),
        }
    }

    /// A gRPC message: a flag for no compression, the length, the bytes.
    fn encode(&self, event: SubscribeEvent) -> Bytes {
        let length = event.encoded_len();
        let mut message = Vec::with_capacity(5 + length);
        message.put_u8(0);
        message.put_u32(length as u32);
        // A `Vec` has room for any message.
        let _ = event.encode(&mut message);
        self.outlet.send(message.into())
    }

    pub(super) async fn closed(&self) {
        self.messages.closed().await;
    }
}

/// A service within the budget.
#[derive(Clone)]
pub(crate) struct Budgeted<S> {
    pub(in crate::rpc) inner: S,
    pub(in crate::rpc) budget: Responses,
}

impl<S: NamedService> NamedService for Budgeted<S> {
    const NAME: &'static str = S::NAME;
}

type Counting = Box<dyn FnOnce(Response<Body>) -> Response<Body> + Send>;

impl<S> Service<Request<Body>> for Budgeted<S>
where
    S: Service<Request<Body>, Response = Response<Body>, Error = Infallible>,
{
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = Either<
        S::Future,
        Either<Ready<Result<Response<Body>, Infallible>>, MapOk<S::Future, Counting>>,
    >;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        self.inner.poll_ready(context)
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        // The responses to puts are small, so puts go on while the budget is exhausted.
        if request.uri().path() == PUT {
            return Either::Left(self.inner.call(request));
        }
        if self.budget.refuses_requests() {
            let why = "the node has no memory for more responses; nothing was done, try again";
            return Either::Right(Either::Left(ready(Ok(Status::unavailable(why).into_http()))));
        }
        let outlet = outlet(&self.budget, request.extensions().get());
        let count: Counting = Box::new(move |response| counted(response, outlet));
        Either::Right(Either::Right(self.inner.call(request).map_ok(count)))
    }
}

/// The outlet of a response to this caller.
pub(super) fn outlet(budget: &Responses, caller: Option<&Caller>) -> Outlet {
    let caller = caller.cloned().unwrap_or_default();
    Outlet::new(budget, move || caller.dismiss())
}

fn counted(mut response: Response<Body>, outlet: Outlet) -> Response<Body> {
    let events = response.extensions_mut().remove::<Encoded>().and_then(|it| it.0.lock().take());
    response.map(|body| match events {
        Some(events) => {
            let events = ReceiverStream::new(events).map(|message| Ok(Frame::data(message)));
            Body::new(StreamBody::new(events.chain(BodyStream::new(body))))
        }
        None => Body::new(body.map_frame(move |frame| frame.map_data(|data| outlet.send(data)))),
    })
}
