//! Enforces the limits of one execution of a script: work, CPU time and memory.
//!
//! Work is counted in *units*. A VM instruction costs two, and native code charges in proportion to its work, so the
//! same script on the same data always stops at the same point. Bytes are charged *before* native code copies them, so
//! the work limit also bounds native buffers and the reply, which Lua's allocator does not see.
//!
//! Some single instructions take time in proportion to the heap, such as `..` and `<` on long strings, or a lookup
//! among colliding keys. A limit on the thread's CPU time catches those.
//!
//! A script that works on too much data for the usual limits runs as a long step. Its units and its CPU time are reset
//! after each command on data, and all limits grow with the data that it has received. So only the host's limit ends a
//! script on a million keys, while an endless loop without commands still ends soon.

use std::cell::{Cell, RefCell};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use rustix::time::{ClockId, clock_gettime};

const UNITS_MAX: usize = 10_000_000;
/// After a *page miss*, when a command has needed a page that is not cached, an execution may still spend at least this
/// many units between two commands.
const UNITS_AFTER_MISS_MIN: usize = 100_000;
pub(crate) const CPU_TIME_MAX: Duration = Duration::from_secs(1);
/// The limit of Lua's heap, including garbage that is not collected yet.
pub(crate) const MEMORY_BYTES_MAX: usize = 64 << 20;
const LONG_MEMORY_BYTES_MAX: usize = 1 << 30;
/// The bytes of data that earn a long step one more *allowance*: the usual units and CPU time. An allowance is enough
/// to sort or decode that data.
pub const DATA_LEN_PER_ALLOWANCE: usize = 64 << 10;
/// The allowances that raise a long step's memory limit by [`MEMORY_BYTES_MAX`].
const ALLOWANCES_PER_MEMORY: usize = 16;

/// VM instructions between two clock reads. The number is small because any single instruction may be slow.
pub(crate) const HOOK_INSTRUCTIONS: u16 = 8;
const INSTRUCTION_UNITS: usize = 2;
const HOOK_UNITS: usize = INSTRUCTION_UNITS * HOOK_INSTRUCTIONS as usize;
/// Units of native work between two clock reads.
const CHECK_UNITS: usize = 128;
/// The cost of moving one value between Lua and Rust.
pub(crate) const VALUE_UNITS: usize = 6;
const BYTES_PER_UNIT: usize = 8;
/// The start of an execution that is not timed. Reading the CPU time is a system call, which shorter scripts thus
/// avoid.
const UNTIMED: Duration = Duration::from_millis(5);

/// The error that ends an execution. [`Meter::reason`] has the message.
#[derive(Debug)]
pub(crate) struct Stopped;

pub(crate) struct Meter {
    units: Cell<usize>,
    units_max: Cell<usize>,
    next_check_units: Cell<usize>,
    /// The CPU time cannot run out before this moment.
    next_cpu_check: Cell<Instant>,
    cpu_time_max: Duration,
    cpu_deadline: Cell<Option<Duration>>,
    /// The multiple of the usual units and CPU time that this execution may use. Above 1 only in a long step.
    allowances: Cell<u32>,
    /// The most memory that the host allows the script.
    host_memory_bytes: Cell<usize>,
    cancellation: RefCell<Option<Arc<AtomicBool>>>,
    reason: RefCell<Option<String>>,
    has_passed_limit: Cell<bool>,
}

impl Meter {
    pub(crate) fn new(cpu_time_max: Duration) -> Self {
        Self {
            cpu_time_max,
            units: Cell::new(0),
            units_max: Cell::new(UNITS_MAX),
            next_check_units: Cell::new(0),
            next_cpu_check: Cell::new(Instant::now()),
            cpu_deadline: Cell::new(None),
            allowances: Cell::new(1),
            host_memory_bytes: Cell::new(LONG_MEMORY_BYTES_MAX),
            cancellation: RefCell::new(None),
            reason: RefCell::new(None),
            has_passed_limit: Cell::new(false),
        }
    }

    /// Begins an execution. A stopped meter stays stopped.
    pub(crate) fn restart(&self) {
        self.renew(0);
        self.next_check_units.set(0);
        self.cancellation.take();
    }

    /// Lets another thread end the execution.
    pub(crate) fn cancel_with(&self, cancellation: Option<Arc<AtomicBool>>) {
        self.cancellation.replace(cancellation);
    }

    /// Resets and raises the limits of a long step, at its start and after each of its commands. `data_len` is [its
    /// data](crate::Host::data_len) so far.
    pub(crate) fn renew(&self, data_len: usize) {
        let allowances = u16::try_from(1 + data_len / DATA_LEN_PER_ALLOWANCE).unwrap_or(u16::MAX);
        self.allowances.set(allowances.into());
        self.units.set(0);
        self.units_max.set(UNITS_MAX.saturating_mul(allowances.into()));
        self.next_check_units.set(CHECK_UNITS);
        self.next_cpu_check.set(Instant::now() + UNTIMED);
        self.cpu_deadline.set(None);
    }

    pub(crate) fn memory_bytes_max(&self) -> usize {
        let multiple = (self.allowances.get() as usize).div_ceil(ALLOWANCES_PER_MEMORY);
        MEMORY_BYTES_MAX.saturating_mul(multiple).min(self.host_memory_bytes.get())
    }

    /// Caps the script's memory at [the host's limit](crate::Host::memory_bytes_max).
    pub(crate) fn limit_memory(&self, bytes_max: usize) {
        self.host_memory_bytes.set(bytes_max.min(LONG_MEMORY_BYTES_MAX));
    }

    /// Limits the work until the next command after a [page miss](crate::Host::has_page_miss). The execution will be
    /// discarded, and goes on only to find more missing pages. It may double the units that it has used so far, so that
    /// a script with much work between its commands does not need a new execution for each command.
    pub(crate) fn limit_after_page_miss(&self) {
        let units = self.units.get();
        self.units_max.set(units.saturating_add(units).saturating_add(UNITS_AFTER_MISS_MIN).min(UNITS_MAX));
    }

    #[inline]
    pub(crate) fn charge(&self, units: usize) -> Result<(), Stopped> {
        let units = self.units.get().saturating_add(units);
        self.units.set(units);
        if units < self.next_check_units.get() { Ok(()) } else { self.check() }
    }

    /// Charges for [`HOOK_INSTRUCTIONS`].
    pub(crate) fn charge_instructions(&self) -> Result<(), Stopped> {
        self.next_check_units.set(0);
        self.charge(HOOK_UNITS)
    }

    /// Charges for bytes that are about to be read or copied.
    pub(crate) fn charge_bytes(&self, len: usize) -> Result<(), Stopped> {
        if len > self.memory_bytes_max() {
            return Err(self.stop_for_memory());
        }
        self.charge(len.div_ceil(BYTES_PER_UNIT))
    }

    /// Ends the execution: all further charges fail. Only the first reason is kept.
    pub(crate) fn stop(&self, reason: String) -> Stopped {
        self.reason.borrow_mut().get_or_insert(reason);
        self.next_check_units.set(0);
        Stopped
    }

    /// Ends the execution because it exceeded a library limit that Redis does not have. Unlike the meter's own limits,
    /// this leaves the VM usable.
    pub(crate) fn refuse(&self, limit: std::fmt::Arguments<'_>) -> Stopped {
        self.stop(format!("ERR the script passed its limit of {limit}, and had no effect"))
    }

    pub(crate) fn stop_for_memory(&self) -> Stopped {
        self.stop_at_limit(format_args!("{} MiB of memory", self.memory_bytes_max() >> 20))
    }

    /// The error for the client, if the execution was stopped.
    pub(crate) fn reason(&self) -> Option<String> {
        self.reason.borrow().clone()
    }

    /// Clears a stop that the host or a library requested, unless a limit of the meter was exceeded too. Returns
    /// whether it cleared one.
    pub(crate) fn resume(&self) -> bool {
        !self.has_passed_limit.get() && self.reason.take().is_some()
    }

    #[cfg(test)]
    pub(crate) fn units(&self) -> usize {
        self.units.get()
    }

    fn stop_at_limit(&self, limit: std::fmt::Arguments<'_>) -> Stopped {
        self.has_passed_limit.set(true);
        self.refuse(limit)
    }

    fn check(&self) -> Result<(), Stopped> {
        if self.reason.borrow().is_some() {
            return Err(Stopped);
        }
        if self.cancellation.borrow().as_ref().is_some_and(|flag| flag.load(Ordering::Relaxed)) {
            return Err(self.stop("ERR the script was cancelled".into()));
        }
        if self.units.get() > self.units_max.get() {
            let millions = self.units_max.get().div_ceil(INSTRUCTION_UNITS * 1_000_000);
            return Err(self.stop_at_limit(format_args!("{millions} million instructions")));
        }
        let now = Instant::now();
        if now >= self.next_cpu_check.get() {
            let used = Duration::try_from(clock_gettime(ClockId::ThreadCPUTime)).unwrap_or_default();
            let time_max = self.cpu_time_max.saturating_mul(self.allowances.get());
            let deadline = self.cpu_deadline.get().unwrap_or(used + time_max);
            let Some(left) = deadline.checked_sub(used) else {
                return Err(self.stop_at_limit(format_args!("{time_max:?} of CPU time")));
            };
            self.cpu_deadline.set(Some(deadline));
            self.next_cpu_check.set(now + left);
        }
        self.next_check_units.set(self.units.get() + CHECK_UNITS);
        Ok(())
    }
}

/// Output of a native function, charged as it grows.
pub(crate) struct Buffer<'a> {
    meter: &'a Meter,
    bytes: Vec<u8>,
}

impl<'a> Buffer<'a> {
    pub(crate) fn new(meter: &'a Meter) -> Self {
        Self { meter, bytes: Vec::new() }
    }

    pub(crate) fn put(&mut self, bytes: &[u8]) -> Result<(), Stopped> {
        self.meter.charge_bytes(bytes.len())?;
        if self.bytes.len() + bytes.len() > self.meter.memory_bytes_max() {
            return Err(self.meter.stop_for_memory());
        }
        self.bytes.extend_from_slice(bytes);
        Ok(())
    }

    pub(crate) fn bytes(&self) -> &[u8] {
        &self.bytes
    }
}
