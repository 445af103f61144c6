//! Waits for devices that appear late. At boot, a package can start before iSCSI sessions and device maps are set up.

use std::time::Duration;

use openraft::AsyncRuntime;

use super::KeeperHost;
use crate::agent::platform::Platform;
use crate::package::Resource;
use crate::package::uuid::Search;
use crate::resource::OperationError;

const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Time between two searches for a UUID, each of which runs a program.
const SEARCH_EVERY: Duration = Duration::from_secs(1);

/// The resource as the keeper must start it, once its device exists. The keeper never sees a UUID that needs a search.
pub(crate) async fn locate<P: Platform>(
    keeper_host: &KeeperHost<P>,
    resource: &Resource,
    search: Option<Search>,
    report_wait: impl FnOnce(String),
) -> Result<Resource, OperationError> {
    let mut located = resource.clone();
    match search {
        Some(search) => located
            .kind
            .set_device(find(keeper_host, resource, &search, report_wait).await.map_err(OperationError::Failed)?),
        None => wait_for(keeper_host, resource, report_wait).await?,
    }
    Ok(located)
}

/// The one device of the package's storage that has the UUID. At boot, partition maps may appear after their LUN.
async fn find<P: Platform>(
    keeper_host: &KeeperHost<P>,
    resource: &Resource,
    Search { uuid, devices }: &Search,
    report_wait: impl FnOnce(String),
) -> Result<String, String> {
    let started = keeper_host.platform.now();
    let limit = resource.start_timeout.duration() * 9 / 10;
    let left = || limit.saturating_sub(keeper_host.platform.now().since(started));
    let link = resource.hold().device().unwrap_or_default();
    let mut report_wait = Some(report_wait);
    loop {
        let may_still_come = keeper_host.platform.may_still_come(link);
        let found = keeper_host.platform.find_filesystem(uuid, devices, left()).await?;
        match &found[..] {
            [device] => return Ok(device.clone()),
            [] if may_still_come && left() > SEARCH_EVERY * 2 => {}
            [] => {
                return Err(format!(
                    "no filesystem with UUID {uuid} is entirely on this package's storage ({}), so nothing was mounted. \
                     Compare with `lsblk -f`, and list every LUN that the filesystem uses above it",
                    devices.join(", ")
                ));
            }
            several => {
                return Err(format!(
                    "several devices have UUID {uuid} ({}), so nothing was mounted. Name the device by its path, or give \
                     the copy a new UUID",
                    several.join(", ")
                ));
            }
        }
        if let Some(report_wait) = report_wait.take() {
            report_wait(format!("waiting for a filesystem with UUID {uuid} to appear on {}", devices.join(", ")));
        }
        P::Rt::sleep(SEARCH_EVERY).await;
    }
}

/// Waits for the resource's device, and fails after 90% of the start timeout. Calls `report_wait` if it must wait.
async fn wait_for<P: Platform>(
    keeper_host: &KeeperHost<P>,
    resource: &Resource,
    report_wait: impl FnOnce(String),
) -> Result<(), OperationError> {
    if resource.hold().bind_source().is_some() {
        return Ok(());
    }
    let Some(device) = resource.hold().device() else {
        return Ok(());
    };
    if !keeper_host.platform.may_still_come(device) {
        return Ok(());
    }
    report_wait(format!("waiting for {device} to appear"));
    let polls = resource.start_timeout.duration().as_millis() * 9 / 10 / POLL_INTERVAL.as_millis();
    for _ in 0..polls {
        P::Rt::sleep(POLL_INTERVAL).await;
        if !keeper_host.platform.may_still_come(device) {
            return Ok(());
        }
    }
    Err(OperationError::Failed(format!(
        "{device} did not appear within {}. Check that the LUN is mapped to this node (lsblk) and that the storage \
         services are running (iscsid, multipathd)",
        resource.start_timeout
    )))
}
