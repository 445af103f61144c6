//! At boot a device may come after its package: sessions are opened and maps are made meanwhile. It is waited for, and that is
//! said.

use std::time::Duration;

use openraft::AsyncRuntime;

use super::ops::Hands;
use super::platform::Platform;
use crate::package::Resource;
use crate::resource::Trouble;

/// Between two looks.
const LOOK_EVERY: Duration = Duration::from_millis(100);

/// Waits until the device that a resource needs is there, for nine tenths of its time to start. `say` is told once what is
/// waited for, if anything is.
///
/// # Errors
/// It has not come.
pub(super) async fn wait_for<P: Platform>(
    hands: &Hands<P>,
    resource: &Resource,
    say: impl FnOnce(String),
) -> Result<(), Trouble> {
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
