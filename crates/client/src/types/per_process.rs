//! A value that a forked child replaces instead of using.
//!
//! A child inherits its parent's memory but none of its other threads. An inherited lock may be
//! held forever, and inherited sockets and buffered ids still belong to the parent. The child
//! therefore creates its own value and never drops the inherited one: a destructor could block on a
//! lock or remove a socket from the parent's epoll instance.
//!
//! This module takes no locks, so a fork may happen at any point in it.

use std::sync::Arc;
use std::{mem, process};

use forkguard::Guard;
use once_cell::race::OnceBox;

/// One `T` for each process.
#[derive(Debug)]
pub(crate) struct PerProcess<T> {
    value: Arc<T>,
    /// The process that created `value`.
    process: u32,
    /// Detects a fork without a system call. `None` if `pthread_atfork` failed.
    guard: Option<Guard>,
    /// The replacement. Only a forked child sets it, in its own copy of the memory.
    successor: OnceBox<Self>,
}

impl<T> PerProcess<T> {
    pub(crate) fn new(value: T) -> Self {
        Self {
            value: Arc::new(value),
            process: process::id(),
            guard: Guard::try_new().ok(),
            successor: OnceBox::new(),
        }
    }

    /// Returns the id of the process that created the first value.
    pub(crate) fn first_process(&self) -> u32 {
        self.process
    }

    /// Returns this process's value, or `None` in a child that has not created one yet. Makes no
    /// system call.
    #[inline]
    pub(crate) fn get(&self) -> Option<&T> {
        let last = self.last();
        (!last.saw_fork()).then_some(&*last.value)
    }

    /// Returns this process's value. A child creates it from the inherited value, on which
    /// `replace` must not block.
    ///
    /// # Errors
    /// The error of `replace`. The next call tries again.
    pub(crate) fn get_or_replace<E>(
        &self,
        replace: impl FnOnce(&T) -> Result<T, E>,
    ) -> Result<&T, E> {
        let last = self.last();
        if !last.is_inherited() {
            return Ok(&last.value);
        }
        let successor = || replace(&last.value).map(|value| Box::new(Self::new(value)));
        Ok(&last.successor.get_or_try_init(successor)?.value)
    }

    #[inline]
    fn last(&self) -> &Self {
        let mut last = self;
        while let Some(successor) = last.successor.get() {
            last = successor;
        }
        last
    }

    #[inline]
    fn saw_fork(&self) -> bool {
        // A guard reports each fork only once, so a copy does the check.
        match self.guard.clone() {
            Some(mut guard) => guard.detected_fork(),
            None => process::id() != self.process,
        }
    }

    /// Returns whether this process inherited the value. Also compares process ids, because a raw
    /// `clone` system call runs no fork handlers.
    fn is_inherited(&self) -> bool {
        self.saw_fork() || process::id() != self.process
    }
}

impl<T> Drop for PerProcess<T> {
    fn drop(&mut self) {
        if self.is_inherited() {
            #[expect(clippy::mem_forget, reason = "only the parent may drop the value")]
            mem::forget(Arc::clone(&self.value));
        }
    }
}
