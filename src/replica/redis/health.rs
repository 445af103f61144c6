//! The health check. Only silence counts as a failure: a server that answers with an error is alive, and has the data.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use anyhow::Result;

use super::connection::Failure;
use super::reading::{AppendOnlyFile, Reading};
use super::{COMMAND_WITHIN, Phase, Redis};
use crate::engine::replication::{Saving, Warning, WriteRefusal};
use crate::host::clock::boot_now;
use crate::host::listeners::Listeners;
use crate::package::Check;
use crate::replica::driver::{Fatal, Unhealthy};

impl Redis {
    /// Reads the server's state, and reports its warnings. Returns none if the server is alive but gave no reading.
    pub(super) async fn check(&mut self) -> Result<Option<Reading>> {
        self.accept_new_check();
        let check = self.shared.check.borrow().clone();
        let limit = check.as_ref().map_or(COMMAND_WITHIN, |check| check.timeout.duration());
        let server = self.server()?;
        let answer = server.connection.read(limit).await;
        if server.process.has_exited() {
            return Err(self.exit_error().await.into());
        }
        server.silences = if matches!(answer, Err(Failure::Silent(_))) { server.silences + 1 } else { 0 };
        match answer {
            Ok(reading) => {
                server.is_resynchronizing =
                    reading.is_loading || reading.upstream.is_some_and(|upstream| upstream.is_resynchronizing);
                self.shared.report_passed_check();
                self.protect(&reading)?;
                self.begin_append_only_file().await?;
                self.repair_append_only_file(&reading).await?;
                self.report_reading(&reading).await?;
                Ok(Some(reading))
            }
            Err(failure) => {
                self.report_failure(&failure)?;
                check.map_or(Ok(()), |check| self.fail_if_hung(&check))?;
                Ok(None)
            }
        }
    }

    /// Only the timing of the check can change, so there is nothing to try first.
    pub(super) fn accept_new_check(&self) {
        if let Some((check, outcome)) = self.shared.new_check.take() {
            self.shared.check.replace(Some(check));
            let _ = outcome.send(None);
        }
    }

    fn fail_if_hung(&mut self, check: &Check) -> Result<()> {
        let start_timeout = self.shared.timeout.get();
        let is_in_maintenance = self.is_in_maintenance();
        let server = self.server()?;
        let silence = check.timeout.duration() * server.silences;
        // A replica answers nothing while it discards its old data, and a restart would begin the transfer again.
        let patience = if server.is_resynchronizing { start_timeout } else { Duration::ZERO };
        if server.silences < check.failures || silence < patience || is_in_maintenance {
            return Ok(());
        }
        let silence = humantime::format_duration(silence);
        Err(Unhealthy(format!("the health check failed: Redis did not answer for {silence}")).into())
    }

    /// Waits for the server's exit, and describes it.
    pub(super) async fn exit_error(&mut self) -> Fatal {
        let Some(server) = self.server.as_mut().filter(|server| server.phase != Phase::Starting) else {
            return std::future::pending().await;
        };
        match server.process.wait().await {
            Ok(status) => Fatal(format!("Redis has exited ({status})")),
            Err(error) => Fatal(format!("cannot wait for Redis: {error}")),
        }
    }

    async fn report_reading(&mut self, reading: &Reading) -> Result<()> {
        let saving = self.saving(reading).await?;
        let mut warnings = Vec::new();
        if reading.is_client_limit_reached {
            let remedy = "reduce the clients' connection pools, or raise maxclients";
            warnings.push(Warning::new(
                false,
                "Redis refuses new connections, because maxclients is exhausted",
                remedy,
            ));
        }
        if reading.is_loading {
            warnings.push(warning(&Failure::Loading));
        }
        let min_replicas = self.min_replicas(reading).await?;
        let refusal = self.server()?.refusals.after_reading(reading, min_replicas, boot_now());
        warnings.extend(refusal.map(WriteRefusal::warning));
        if refusal.is_none() && self.server()?.refusals.lacks_memory(boot_now()) {
            let what = "Redis refuses some writes, because maxmemory is exhausted";
            warnings.push(Warning::new(true, what, "delete keys, raise maxmemory, or set maxmemory-policy"));
        }
        warnings.extend(self.missing_append_only_file(reading));
        let unbound = self.unbound_address()?;
        let mut details = self.shared.details.borrow_mut();
        details.warnings = warnings;
        details.is_stuck = false;
        let redis = details.redis.get_or_insert_default();
        redis.saving = saving;
        redis.unbound = unbound;
        redis.refusal = refusal;
        Ok(())
    }

    /// The running server's `min-replicas-to-write`, which `CONFIG SET` may have changed. INFO shows only whether it is set.
    async fn min_replicas(&mut self, reading: &Reading) -> Result<u64> {
        if reading.good_replicas.is_none() || reading.upstream.is_some() {
            return Ok(0);
        }
        let server = self.server()?;
        let running = server.connection.setting("min-replicas-to-write", COMMAND_WITHIN).await.ok().flatten();
        Ok(running.and_then(|count| count.parse().ok()).unwrap_or(server.config.min_replicas().max(1)))
    }

    fn missing_append_only_file(&self, reading: &Reading) -> Option<Warning> {
        let protection = self.server.as_ref()?.protection.as_ref();
        // Redis turns the file off while it resynchronizes.
        let is_resynchronizing = reading.is_loading || protection.is_some_and(|protection| protection.gap.is_some());
        if reading.append_only_file != AppendOnlyFile::Off || is_resynchronizing {
            return None;
        }
        if protection.is_some() {
            let what = "Redis keeps no append-only file, so a crash would lose all writes since its last snapshot";
            let remedy = "make sure that twice the size of the snapshot is free, and restart the package";
            return Some(Warning::new(true, what, remedy));
        }
        let what = "'persistent' is set, but Redis keeps no append-only file";
        self.is_persistent().then(|| Warning::new(true, what, "restart the package, or remove 'persistent'"))
    }

    /// A floating IP on which the server does not listen. The file cannot tell, because it may have changed since the start.
    fn unbound_address(&mut self) -> Result<Option<IpAddr>> {
        let guidance = self.guidance();
        let Some(redis) = guidance.as_ref().and_then(|guidance| guidance.redis.as_ref()) else { return Ok(None) };
        let server = self.server()?;
        // Reading the kernel's sockets at every check would be expensive.
        if server.bound == redis.client_addresses {
            return Ok(None);
        }
        let listeners = Listeners::read();
        let port = server.config.port();
        let unbound = redis.client_addresses.iter().find(|ip| !listeners.accepts_tcp(SocketAddr::new(**ip, port)));
        if unbound.is_none() {
            server.bound.clone_from(&redis.client_addresses);
        }
        Ok(unbound.copied())
    }

    async fn saving(&mut self, reading: &Reading) -> Result<Saving> {
        if !reading.has_failed_to_save() {
            return Ok(Saving::Works);
        }
        if reading.upstream.is_some() {
            return Ok(Saving::Fails);
        }
        // Whether writes are refused depends on several settings. Redis refuses PING exactly when it refuses them.
        let answer = self.server()?.connection.run(&["PING"], COMMAND_WITHIN).await;
        Ok(if matches!(answer, Err(Failure::CannotSave)) { Saving::BlocksWrites } else { Saving::Fails })
    }

    fn report_failure(&mut self, failure: &Failure) -> Result<()> {
        let server = self.server()?;
        let silences = server.silences;
        let refusal = server.refusals.after_failure(failure, boot_now());
        // A replica answers nothing while it discards its old data.
        if silences == 0 || server.is_resynchronizing {
            self.shared.report_passed_check();
        } else {
            self.shared.report_failed_check(silences, failure);
        }
        let mut details = self.shared.details.borrow_mut();
        details.warnings = vec![warning(failure)];
        details.is_stuck = true;
        details.redis.get_or_insert_default().refusal = refusal;
        Ok(())
    }
}

fn warning(failure: &Failure) -> Warning {
    let remedy = match failure {
        Failure::Loading => "wait until it has finished",
        Failure::Busy => "wait, or end it with SCRIPT KILL or FUNCTION KILL",
        Failure::Disconnected => "close some of the clients' connections",
        Failure::Silent(_) => "look for slow commands in its SLOWLOG, and check the node's memory and disk",
        Failure::NotListening(_) | Failure::NotLoggedIn | Failure::Rejected(_) | Failure::CannotSave => {
            "make the running server and its configuration file agree on the address and the login"
        }
    };
    Warning::new(false, failure.to_string(), remedy)
}
