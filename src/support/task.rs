//! Task spawning with erased types.
//!
//! tokio compiles its task machinery twice for each type of future or closure. These functions box
//! their argument, so that all tasks share one copy, at the cost of an allocation per task.

use std::any::Any;
use std::marker::PhantomData;
use std::pin::{Pin, pin};
use std::task::{Context, Poll};

use tokio::runtime::{Handle, Runtime};
use tokio::task::{AbortHandle, JoinError, JoinHandle, JoinSet};

/// A future of any type. It is compiled in the crate that boxes it, whereas an `async fn` is
/// compiled in each crate that awaits it.
pub type BoxFuture<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

type Erased = Box<dyn Any + Send>;

/// Erases the type of a future.
pub fn boxed<'a, T>(future: impl Future<Output = T> + Send + 'a) -> BoxFuture<'a, T> {
    Box::pin(future)
}

/// Boxes the future of a hot function's rare branch. Unlike `Box::pin`, this also keeps the future
/// out of that function's code and stack frame.
#[cold]
#[inline(never)]
pub fn out_of_line<'a, F: Future + Send + 'a>(
    create: impl FnOnce() -> F,
) -> BoxFuture<'a, F::Output> {
    Box::pin(create())
}

/// As [`Runtime::block_on`], but the scheduler is optimised even if the caller's crate is not.
pub fn block_on<T>(runtime: &Runtime, future: impl Future<Output = T>) -> T {
    #[inline(never)]
    fn erased(runtime: &Runtime, future: Pin<&mut dyn Future<Output = ()>>) {
        runtime.block_on(future);
    }
    let mut output = None;
    erased(runtime, pin!(async { output = Some(future.await) }));
    output.expect("the future has ended")
}

/// As [`tokio::spawn`].
pub fn spawn(task: impl Future<Output = ()> + Send + 'static) -> JoinHandle<()> {
    spawn_on(&Handle::current(), task)
}

/// As [`Handle::spawn`].
pub fn spawn_on(
    runtime: &Handle,
    task: impl Future<Output = ()> + Send + 'static,
) -> JoinHandle<()> {
    fn erased(runtime: &Handle, task: BoxFuture<'static, ()>) -> JoinHandle<()> {
        runtime.spawn(task)
    }
    erased(runtime, Box::pin(task))
}

/// As [`JoinSet::spawn`].
pub fn spawn_in(
    set: &mut JoinSet<()>,
    task: impl Future<Output = ()> + Send + 'static,
) -> AbortHandle {
    fn erased(set: &mut JoinSet<()>, task: BoxFuture<'static, ()>) -> AbortHandle {
        set.spawn(task)
    }
    erased(set, Box::pin(task))
}

/// As [`tokio::task::spawn_blocking`].
pub fn spawn_blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Blocking<T> {
    fn erased(work: Box<dyn FnOnce() -> Erased + Send>) -> JoinHandle<Erased> {
        tokio::task::spawn_blocking(work)
    }
    Blocking(erased(Box::new(|| Box::new(work()))), PhantomData)
}

/// The result of [`spawn_blocking`]. The work continues if this is dropped.
#[derive(Debug)]
pub struct Blocking<T>(JoinHandle<Erased>, PhantomData<fn() -> T>);

impl<T: 'static> Future for Blocking<T> {
    type Output = Result<T, JoinError>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let result = Pin::new(&mut self.0).poll(context);
        result.map_ok(|erased| *erased.downcast().expect("the work returns a T"))
    }
}
