//! Reads the state of a timer and of its job.

use std::fs;

use nix::time::{ClockId, clock_gettime};

use super::bus::{Loaded, UnitResult, systemd_error};
use super::{Services, blocking, failure};
use crate::engine::WallMillis;
use crate::engine::lifecycle::jobs::{ANNOUNCE_BEFORE, Run, RunResult, TimerReading};
use crate::host::clock::wall_now;
use crate::host::inventory::roots::unit_files;

impl Services {
    /// None if the timer has not been started since systemd loaded it.
    pub(crate) async fn read_timer(&self, unit: &str) -> UnitResult<Option<TimerReading>> {
        let bus = self.bus().await?;
        let timer = bus.unit(unit).await?;
        let Some(activated) = wall(timer.unit.inactive_exit_timestamp().await.map_err(systemd_error)?) else {
            return Ok(None);
        };
        let Some(job) = timer.job_of(unit).await? else { return Ok(None) };
        let is_active = timer.is_active().await?;
        let last_trigger = timer.timer.last_trigger_us().await.map_err(systemd_error)?;
        let calendar = timer.timer.timers_calendar().await.map_err(systemd_error)?;
        let due = if is_active { calendar.into_iter().filter_map(|(_, _, next)| wall(next)).min() } else { None };
        let loaded = bus.unit(&job).await?;
        let run = match unstarted_run(&loaded, last_trigger).await? {
            Some(run) => Some(run),
            None => last_run(&loaded, &job).await?,
        };
        let name = unit.to_owned();
        let reading = TimerReading {
            activated,
            is_active,
            is_persistent: blocking(move || is_persistent(&name)).await?,
            counts_from: wall(last_trigger).unwrap_or(activated),
            due,
            is_imminent: due.is_some_and(|due| due.0 <= wall_now().0 + ANNOUNCE_BEFORE.0),
            next: next_run(&timer).await?,
            run: run.filter(|run| run.started >= activated),
        };
        // The timer or the job can change between two properties.
        let is_consistent = timer.timer.last_trigger_us().await.map_err(systemd_error)? == last_trigger;
        Ok(is_consistent.then_some(reading))
    }
}

/// systemd gives 0 or the largest number for no time.
fn wall(microseconds: u64) -> Option<WallMillis> {
    (1..u64::MAX).contains(&microseconds).then_some(WallMillis(microseconds / 1000))
}

async fn next_run(timer: &Loaded) -> UnitResult<Option<WallMillis>> {
    let by_calendar = wall(timer.timer.next_elapse_realtime().await.map_err(systemd_error)?);
    let since_boot = wall(timer.timer.next_elapse_monotonic().await.map_err(systemd_error)?);
    let uptime = clock_gettime(ClockId::CLOCK_MONOTONIC).map_err(|errno| errno.to_string())?;
    let booted = wall_now().0.saturating_sub(std::time::Duration::from(uptime).as_millis() as u64);
    // In whole seconds, so that two readings agree.
    let by_interval = since_boot.map(|time| WallMillis((booted + time.0) / 1000 * 1000));
    Ok(by_calendar.into_iter().chain(by_interval).min())
}

/// The outcome of the latest trigger, if that did not start the job. Such a trigger changes none of the job's times.
async fn unstarted_run(job: &Loaded, trigger_us: u64) -> UnitResult<Option<Run>> {
    let Some(started) = wall(trigger_us) else { return Ok(None) };
    let unit = &job.unit;
    // Once no start is queued, the other properties show its result.
    let is_queued = unit.job().await.map_err(systemd_error)?.0 != 0;
    if is_queued
        || job.is_active().await?
        || unit.inactive_enter_timestamp().await.map_err(systemd_error)? >= trigger_us
    {
        return Ok(None);
    }
    let (conditions_tested, are_conditions_met, assertions_tested, are_assertions_met, result) = futures::try_join!(
        unit.condition_timestamp(),
        unit.condition_result(),
        unit.assert_timestamp(),
        unit.assert_result(),
        job.service.result()
    )
    .map_err(systemd_error)?;
    let (result, detail) = if conditions_tested >= trigger_us && !are_conditions_met {
        (RunResult::Skipped, "")
    } else if assertions_tested >= trigger_us && !are_assertions_met {
        (RunResult::Failed, "it did not start, because an assertion has failed")
    } else if result == "start-limit-hit" {
        (RunResult::Failed, "it did not start, because of its StartLimitBurst=")
    } else {
        (RunResult::Failed, "it did not start, because a unit that it requires has failed or is missing")
    };
    Ok(Some(Run { started, ended: Some(started), result, detail: detail.to_owned() }))
}

async fn last_run(job: &Loaded, name: &str) -> UnitResult<Option<Run>> {
    let began = async || job.unit.inactive_exit_timestamp().await.map(wall).map_err(systemd_error);
    let Some(started) = began().await? else { return Ok(None) };
    let is_active = job.is_active().await?;
    // A job stays active with `RemainAfterExit=yes`, and until its next attempt with `Restart=`.
    let is_over =
        !is_active || matches!(job.unit.sub_state().await.map_err(systemd_error)?.as_str(), "exited" | "auto-restart");
    let mut run = Run { started, ended: None, result: RunResult::Running, detail: String::new() };
    if !is_active {
        run.ended = wall(job.unit.inactive_enter_timestamp().await.map_err(systemd_error)?);
    }
    if is_over {
        run.result = match job.service.result().await.map_err(systemd_error)?.as_str() {
            "success" => RunResult::Succeeded,
            "exec-condition" => RunResult::Skipped,
            _ => RunResult::Failed,
        };
    }
    if run.result == RunResult::Failed {
        run.detail = failure::reason(job, name, "no reason is known").await;
    }
    if began().await? != Some(started) {
        return Err("the job has started again".to_owned());
    }
    Ok(Some(run))
}

/// The unit's own setting. systemd has only the value of pkgctl's drop-in.
pub(super) fn is_persistent(unit: &str) -> bool {
    let texts: Vec<String> = unit_files(unit).iter().flat_map(fs::read_to_string).collect();
    let mut settings = texts.iter().flat_map(|text| text.lines()).filter_map(|line| line.split_once('='));
    let last = settings.rfind(|(key, _)| key.trim() == "Persistent");
    last.is_some_and(|(_, value)| {
        ["1", "yes", "y", "true", "t", "on"].iter().any(|word| value.trim().eq_ignore_ascii_case(word))
    })
}
