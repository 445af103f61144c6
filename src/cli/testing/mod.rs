//! Testing and tuning: `drill`, `tune` and `notify`. `demo` is in `lab`.

pub(super) mod drill;
pub(super) mod notify;
mod prober;
pub(super) mod tune;
