//! Waits for devices that appear late. At boot, a package can start before iSCSI sessions and device maps are set up.

use std::time::Duration;

use openraft::AsyncRuntime;

use super::ops::Hands;
use super::platform::Platform;
use crate::package::Resource;
use crate::package::uuid::Search;
use crate::resource::Trouble;

const LOOK_EVERY: Duration = Duration::from_millis(100);

/// Time between two searches for a UUID, each of which runs a program.
const SEARCH_EVERY: Duration = Duration::from_secs(1);

/// The resource as the keeper must start it, once its device exists. The keeper never sees a UUID that needs a search.
pub(super) async fn locate<P: Platform>(
    hands: &Hands<P>,
    resource: &Resource,
    search: Option<Search>,
    say: impl FnOnce(String),
) -> Result<Resource, Trouble> {
    let mut located = resource.clone();
    match search {
        Some(search) => located.kind.set_device(find(hands, resource, &search, say).await.map_err(Trouble::Failed)?),
        None => wait_for(hands, resource, say).await?,
    }
    Ok(located)
}

/// The one device of the package's storage that has the UUID. At boot, partition maps may appear after their LUN.
async fn find<P: Platform>(
    hands: &Hands<P>,
    resource: &Resource,
    Search { uuid, devices }: &Search,
    say: impl FnOnce(String),
) -> Result<String, String> {
    let started = hands.platform.now();
    let limit = resource.start_timeout.duration() * 9 / 10;
    let left = || limit.saturating_sub(hands.platform.now().since(started));
    let link = resource.kind.hold().device().unwrap_or_default();
    let mut say = Some(say);
    loop {
        let may_still_come = hands.platform.may_still_come(link);
        let found = hands.platform.find_filesystem(uuid, devices, left()).await?;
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
        if let Some(say) = say.take() {
            say(format!("waiting for a filesystem with UUID {uuid} to appear on {}", devices.join(", ")));
        }
        P::Rt::sleep(SEARCH_EVERY).await;
    }
}

/// Waits for the resource's device, and fails after 90% of the start timeout. `say` is called once if a wait is needed.
async fn wait_for<P: Platform>(hands: &Hands<P>, resource: &Resource, say: impl FnOnce(String)) -> Result<(), Trouble> {
    let Some(device) = resource.kind.hold().device().filter(|_| resource.kind.hold().bind_source().is_none()) else {
        return Ok(());
    };
    if !hands.platform.may_still_come(device) {
        return Ok(());
    }
    say(format!("waiting for {device} to appear"));
    let looks = resource.start_timeout.duration().as_millis() * 9 / 10 / LOOK_EVERY.as_millis();
    for _ in 0..looks {
        P::Rt::sleep(LOOK_EVERY).await;
        if !hands.platform.may_still_come(device) {
            return Ok(());
        }
    }
    Err(Trouble::Failed(format!(
        "{device} did not appear within {}. Check that the LUN is mapped to this node (lsblk) and that the storage \
         services are running (iscsid, multipathd)",
        resource.start_timeout
    )))
}
