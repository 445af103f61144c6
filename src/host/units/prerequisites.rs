//! Reads from a loaded unit what its start needs on the host, and whether the unit might provide that itself.

use serde::de::DeserializeOwned;

use super::bus::{Bus, Loaded, START_SETTINGS, UnitResult, systemd_error};
use super::{bond, working_directory};

/// A file, user or group that a unit names.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Object {
    /// An absolute path, or a name to search for.
    Executable(String),
    File(String),
    Directory(String),
    /// A directory that this user must be able to enter.
    Entrance {
        path: String,
        user: String,
    },
    User(String),
    Group(String),
}

/// One requirement of a service.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Prerequisite {
    /// The service and its setting, as in `ExecStart= of shop.service`.
    pub source: String,
    pub object: Object,
    /// Why the unit might start although the object is missing now.
    pub doubt: Option<String>,
}

/// The requirements of a service, or of a timer's job. A unit that is not loaded has none.
pub(crate) async fn read(unit: &str) -> UnitResult<Vec<Prerequisite>> {
    let bus = Bus::open().await?;
    let root = bus.unit(unit).await?;
    match root.job_of(unit).await? {
        None => of_service(&bus, &root, unit, None).await,
        Some(job) => {
            let doubt = "the timer would start, but not its job".to_owned();
            of_service(&bus, &bus.unit(&job).await?, &job, Some(doubt)).await
        }
    }
}

async fn of_service(bus: &Bus, loaded: &Loaded, unit: &str, doubt: Option<String>) -> UnitResult<Vec<Prerequisite>> {
    if !unit.ends_with(".service") || loaded.unit.load_state().await.map_err(systemd_error)? != "loaded" {
        return Ok(Vec::new());
    }
    let dependency = inactive_dependency(bus, loaded).await?;
    let doubt = doubt.or(dependency.map(|other| format!("{other} starts first, and may provide it")));
    let mut all = Vec::new();
    let mut add = |setting: &str, object, own_doubt: Option<&str>| {
        let doubt = doubt.clone().or(own_doubt.map(str::to_owned));
        all.push(Prerequisite { source: format!("{setting}= of {unit}"), object, doubt });
    };

    // systemd reads these files before each command, so no command of the unit can create them in time.
    for (path, is_optional) in loaded.service.environment_files().await.map_err(systemd_error)? {
        if !is_optional && !path.contains(['*', '?', '[']) {
            add("EnvironmentFile", Object::File(path), None);
        }
    }

    if let Some(directory) = working_directory::read(loaded, unit).await? {
        add("WorkingDirectory", Object::Directory(directory.path.clone()), directory.doubt);
        if let Some(user) = directory.user {
            let earlier =
                has_privileged_preparation(loaded).await.then_some("ExecStartPre= runs as root, and may permit it");
            add("WorkingDirectory", Object::Entrance { path: directory.path, user }, directory.doubt.or(earlier));
        }
    }

    let own_files = has_own_files(loaded).await.then_some("the unit has its own view of the filesystem");
    let commands = loaded.commands_of(&START_SETTINGS).await;
    for (index, command) in commands.iter().enumerate().filter(|(_, command)| !command.may_fail) {
        let earlier = (index > 0).then_some("an earlier command of the unit may provide it");
        add(command.setting, Object::Executable(command.path.clone()), own_files.or(earlier));
    }
    for command in loaded.commands_of(&["ExecStop"]).await.into_iter().filter(|command| !command.may_fail) {
        add(command.setting, Object::Executable(command.path), Some("a start does not need it"));
    }

    if !loaded.service.dynamic_user().await.map_err(systemd_error)? {
        let earlier =
            has_privileged_preparation(loaded).await.then_some("ExecStartPre= runs as root, and may create it");
        for (setting, object) in [("User", Object::User as fn(String) -> Object), ("Group", Object::Group)] {
            let name: String = loaded.service.inner().get_property(setting).await.map_err(systemd_error)?;
            // A numeric ID needs no entry in every version of systemd.
            if !name.is_empty() && name.parse::<u32>().is_err() {
                add(setting, object(name), own_files.or(earlier));
            }
        }
    }
    Ok(all)
}

/// A unit that a start would pull in, such as a mount or a job that fetches secrets.
async fn inactive_dependency(bus: &Bus, loaded: &Loaded) -> UnitResult<Option<String>> {
    let unit = &loaded.unit;
    let (wants, requires, binds_to) =
        futures::try_join!(unit.wants(), unit.requires(), unit.binds_to()).map_err(systemd_error)?;
    for name in [wants, requires, binds_to].concat() {
        let provides_nothing = bond::is_lease(&name)
            || [".slice", ".timer"].iter().any(|suffix| name.ends_with(suffix))
            || matches!(name.as_str(), "sysinit.target" | "network.target" | "network-online.target");
        if provides_nothing {
            continue;
        }
        let other = bus.peek(&name).await?;
        if other.unit.load_state().await.map_err(systemd_error)? == "loaded" && !other.is_active().await? {
            return Ok(Some(name));
        }
    }
    Ok(None)
}

/// Whether the unit's commands may see programs that the host does not have at the same path.
async fn has_own_files(loaded: &Loaded) -> bool {
    type Bind = (String, String, bool, u64);
    type MountOptions = Vec<(String, String)>;
    is_set::<String>(loaded, &["RootDirectory", "RootImage"]).await
        || is_set::<Vec<Bind>>(loaded, &["BindPaths", "BindReadOnlyPaths"]).await
        || is_set::<Vec<String>>(loaded, &["ExtensionDirectories", "ExecSearchPath"]).await
        || is_set::<Vec<(String, String, bool, MountOptions)>>(loaded, &["MountImages"]).await
        || is_set::<Vec<(String, bool, MountOptions)>>(loaded, &["ExtensionImages"]).await
}

/// Whether one of the settings has a value. Older versions of systemd lack some of them.
pub(super) async fn is_set<T: DeserializeOwned + zbus::Type + Default + PartialEq>(
    loaded: &Loaded,
    settings: &[&str],
) -> bool {
    for setting in settings {
        if loaded.service.inner().get_property::<T>(setting).await.is_ok_and(|value| value != T::default()) {
            return true;
        }
    }
    false
}

/// Whether a command in `ExecStartPre=` runs as root, by the prefix `+` or `!` or by the older `PermissionsStartOnly=`.
async fn has_privileged_preparation(loaded: &Loaded) -> bool {
    if is_set::<bool>(loaded, &["PermissionsStartOnly"]).await {
        return !loaded.commands_of(&["ExecStartPre"]).await.is_empty();
    }
    type FlaggedCommand = (String, Vec<String>, Vec<String>, u64, u64, u64, u64, u32, i32, i32);
    let commands: Vec<FlaggedCommand> = loaded.service.inner().get_property("ExecStartPreEx").await.unwrap_or_default();
    commands.iter().flat_map(|command| &command.2).any(|flag| matches!(flag.as_str(), "privileged" | "no-setuid"))
}
