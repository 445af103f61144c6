//! The public paths that release 0.2.0 added. Never remove one.

use pkgctl::agent::ask::{AgentRequest as _, AgentResponse as _};
use pkgctl::api::failure::ApiError as _;
use pkgctl::api::figures as _;
use pkgctl::api::figures::{Figures as _, Outages as _};
use pkgctl::api::routes::{TermRequest as _, page_routes as _, read_log as _};
use pkgctl::api::types::overview::{Headline as _, Health as _, Overview as _, PackageSummary as _};
use pkgctl::api::types::{
    Asker as _, CheckRequest as _, Examined as _, LogPart as _, LogWindow as _, MeasuredNode as _, NodeVerdict as _,
    NotifyOutcome as _, PlanRequest as _, ProfileRequest as _, TuneRequest as _, Verdict as _, WorkedOn as _,
    overview as _,
};
use pkgctl::bounded::encoding::{CONTROL_Z as _, Decoded as _, not_utf8 as _, text as _};
use pkgctl::bounded::{encoding as _, read_open_text as _};
use pkgctl::cli::args::{
    AgentArgs as _, CheckArgs as _, ClusterArgs as _, Completions as _, FenceArgs as _, FenceSetArgs as _,
    NodeArgs as _, RunArgs as _, SetupArgs as _, StatusArgs as _, VerbArgs as _,
};
use pkgctl::cli::import::{EXAMPLES as _, ImportArgs as _, import as _};
use pkgctl::cli::introduction::addresses as _;
use pkgctl::cli::kv::verbs::{ConditionalChange as _, ConsistencyArg as _, OwnerArgs as _, WatchArgs as _};
use pkgctl::cli::manual::{completions as _, run as _};
use pkgctl::cli::print::{Out as _, cell as _, count as _, readable as _, when as _, word as _};
use pkgctl::cli::reach::Endpoints as _;
use pkgctl::cli::witness::{WitnessArgs as _, list as _};
use pkgctl::cli::{import as _, manual as _, print as _, run_alone as _, witness as _};
use pkgctl::config::notify::{Channel as _, Target as _};
use pkgctl::config::{HISTORY_AGE_DEFAULT as _, HISTORY_MIB_DEFAULT as _, KEYS as _, WITNESS_FILE as _, notify as _};
use pkgctl::engine::check::ActivityPeriod as _;
use pkgctl::engine::dependencies::{
    bases as _, companions as _, is_halted_with as _, is_leaving as _, lack as _, parted as _, priority as _,
    stops_first as _, stranded as _, survives as _,
};
use pkgctl::engine::event::{ResourceStep as _, StepEnd as _};
use pkgctl::engine::everywhere::{LocalHealth as _, LocalReport as _, condition as _, first_start as _, trouble as _};
use pkgctl::engine::forecast::{Forecast as _, PackageForecast as _, Supposition as _, forecast as _};
use pkgctl::engine::incident::{
    Incident as _, IncidentKind as _, IncidentOutcome as _, IncidentPhase as _, Incidents as _, PhaseKind as _,
};
use pkgctl::engine::interfaces::{ContestedAddresses as _, DeadInterfaces as _, contested_sentence as _};
use pkgctl::engine::lane::Lane as _;
use pkgctl::engine::ledger::Ledger as _;
use pkgctl::engine::level::{Level as _, ProgramVersion as _};
use pkgctl::engine::maintenance::{Directive as _, Maintenance as _, NodeMaintenance as _, Scope as _};
use pkgctl::engine::message_pack::{ReadError as _, Source as _, read as _};
use pkgctl::engine::notice::{
    Choice as _, EVENTS as _, Lost as _, Notice as _, Severity as _, TARGETS_MAX as _, Told as _,
};
use pkgctl::engine::occupancy::{Load as _, Occupancy as _};
use pkgctl::engine::operator::{Grant as _, Role as _};
use pkgctl::engine::output::{hidden as _, quoted as _};
use pkgctl::engine::placement::{Barred as _, Obstacle as _, no_link as _, place_among as _, unreached as _};
use pkgctl::engine::reason::{Reason as _, unheard as _};
use pkgctl::engine::rejected::Rejected as _;
use pkgctl::engine::retry::{Failures as _, PAUSE_MAX as _, is_over as _};
use pkgctl::engine::standalone::{
    Alone as _, Confirmation as _, Former as _, INDEX_GAP as _, NotAlone as _, Standalone as _, go_standalone as _,
    may_go_standalone as _,
};
use pkgctl::engine::state::Ending as _;
use pkgctl::engine::supervisor::{
    Course as _, Ended as _, Finding as _, Grounds as _, REFUSED_MAX as _, Turn as _, duty_everywhere as _,
    reason_to_leave as _, reason_to_stop as _,
};
use pkgctl::engine::tuning::{NodeMeasurement as _, ProfileAdvice as _, advise as _, all_but_the_slowest as _};
use pkgctl::engine::{
    Level as _, dependencies as _, everywhere as _, forecast as _, incident as _, interfaces as _, lane as _,
    ledger as _, level as _, maintenance as _, message_pack as _, notice as _, occupancy as _, output as _,
    reason as _, rejected as _, retry as _, standalone as _, tuning as _,
};
use pkgctl::host::block::may_still_come as _;
use pkgctl::host::clock::ClockState as _;
use pkgctl::host::fence_agent::{run_fed as _, run_with as _};
use pkgctl::host::inherited::{Descriptors as _, take as _};
use pkgctl::host::mounts::reached as _;
use pkgctl::host::needs::examine as _;
use pkgctl::host::netlink::nft::element::replace as _;
use pkgctl::host::netlink::nft::expr::{is_in as _, meta as _, meta_behind_four_bytes as _};
use pkgctl::host::netlink::route::{Master as _, host_prefix as _};
use pkgctl::host::netlink::secondaries::StillThere as _;
use pkgctl::host::netlink::socket::KernelMessage as _;
use pkgctl::host::netlink::subnet::{Subnet as _, SubnetRoute as _};
use pkgctl::host::netlink::{secondaries as _, subnet as _};
use pkgctl::host::packets::{PacketListener as _, watched as _};
use pkgctl::host::pr::map::{Map as _, MapPath as _, node as _};
use pkgctl::host::pr::multipathd::{forget as _, tell as _};
use pkgctl::host::pr::probe::{PathProbe as _, answering as _};
use pkgctl::host::pr::{map as _, multipathd as _, probe as _};
use pkgctl::host::pressure::words as _;
use pkgctl::host::process::{
    ProcessExit as _, discard_children as _, has_children as _, name_thread as _, show_words as _,
};
use pkgctl::host::sched::{HANDS_PRIORITY as _, only_when_idle as _};
use pkgctl::host::shared_port::{
    Arrived as _, NodeEnd as _, SharedPort as _, ToHolder as _, ToNode as _, is_held as _,
};
use pkgctl::host::stalls::{CoreWatch as _, TICK as _};
use pkgctl::host::timed::TimedSocket as _;
use pkgctl::host::units::{Services as _, examine as _};
use pkgctl::host::{inherited as _, needs as _, pressure as _, shared_port as _, stalls as _, timed as _, units as _};
use pkgctl::import as _;
use pkgctl::import::{
    Draft as _, FenceDraft as _, ImportOutcome as _, Imported as _, Note as _, Source as _, Unread as _, Wishes as _,
    import as _,
};
use pkgctl::keeper::core::limits::{ENDED_PER_MS as _, SOUGHT_LASTS as _, START_HOLDS_PLACE as _, STARTS_MAX as _};
use pkgctl::keeper::core::{HeldSession as _, Snapshot as _, Up as _, UpItem as _};
use pkgctl::keeper::daemon::command::{CAN_RESUME as _, RESUME as _};
use pkgctl::keeper::fork_server::tether::{ForkServer as _, ForkServerEvent as _, Forked as _};
use pkgctl::keeper::fork_server::{ForkServer as _, ForkServerEvent as _, Forked as _, run as _, tether as _};
use pkgctl::keeper::ip::{AddressAction as _, IpEvent as _, RENEWER as _};
use pkgctl::keeper::leash::copy::run as _;
use pkgctl::keeper::leash::inherited::LeashState as _;
use pkgctl::keeper::leash::output::{Outputs as _, OutputsState as _, output_pipe as _};
use pkgctl::keeper::leash::tether::Ends as _;
use pkgctl::keeper::leash::{
    Ends as _, LeashState as _, Outputs as _, OutputsState as _, copy as _, inherited as _, output as _,
    output_pipe as _,
};
use pkgctl::keeper::protocol::{Ceiling as _, OperationOutcome as _, RUNS_COMMANDS as _, UPGRADES as _};
use pkgctl::keeper::storage::claims::StorageClaim as _;
use pkgctl::keeper::storage::filesystem::{is_mounted as _, leave as _};
use pkgctl::keeper::storage::lvm::{FIELDS as _, Group as _, inactive as _, system_id as _};
use pkgctl::keeper::storage::mounted::{Losses as _, Mark as _, MountWatch as _, watch as _};
use pkgctl::keeper::storage::paths::watch as _;
use pkgctl::keeper::storage::volumes::{is_active as _, leave as _, start as _, stop as _};
use pkgctl::keeper::storage::{TaskReport as _, lvm as _, mounted as _, paths as _, volumes as _};
use pkgctl::keeper::unit::cgroup::{of as _, processes as _};
use pkgctl::keeper::unit::{cgroup as _, line as _, run_anchor as _, run_end as _, run_tie as _};
use pkgctl::keeper::{fork_server as _, unit as _};
use pkgctl::lab::demo::cluster::DemoCluster as _;
use pkgctl::lab::demo::fault::FaultOutcome as _;
use pkgctl::lab::verdict::FaultWindow as _;
use pkgctl::lab::{
    Crowd as _, DemoReply as _, LabNode as _, NodeProcess as _, Roll as _, SharedDisk as _, line_main as _,
};
use pkgctl::net::datagram::addressee as _;
use pkgctl::net::health::{http as _, tcp as _};
use pkgctl::net::http::webhook::post as _;
use pkgctl::net::http::{HttpResponse as _, webhook as _};
use pkgctl::net::join::{VERSION_WITNESS as _, is_probe as _};
use pkgctl::net::only_here::{OnlyHere as _, is_own as _, reachable as _};
use pkgctl::net::port::{Shared as _, both as _};
use pkgctl::net::tls::{Hello as _, cluster_name as _, short_name as _};
use pkgctl::net::{health as _, only_here as _, port as _};
use pkgctl::package::check::{Check as _, FIELDS as _, Page as _, Question as _, TIMEOUT_MAX as _, read as _};
use pkgctl::package::definition::On as _;
use pkgctl::package::file::Diagnostics as _;
use pkgctl::package::file::report::Diagnostics as _;
use pkgctl::package::file::suggest::also_called as _;
use pkgctl::package::kind::filesystem::{
    FilesystemResource as _, OPTION_MAX_BYTES as _, OPTIONS_MAX as _, SCHEMA as _, is_systems_own as _, read as _,
};
use pkgctl::package::kind::ip::{DEVICE_MAX_BYTES as _, IpResource as _, SCHEMA as _, read as _};
use pkgctl::package::kind::lun::{
    LunResource as _, PATH_MAX_BYTES as _, SCHEMA as _, device as _, plain_path as _, read as _,
};
use pkgctl::package::kind::ocf::metadata::{Description as _, Flaw as _, check as _};
use pkgctl::package::kind::ocf::not_here::NOT_HERE as _;
use pkgctl::package::kind::ocf::{OcfResource as _, SCHEMA as _, metadata as _, not_here as _, read as _};
use pkgctl::package::kind::program::{
    OWN_PREFIX as _, ProgramResource as _, RESTART_WINDOW_DEFAULT as _, RESTART_WINDOW_MAX as _,
    RESTART_WINDOW_MIN as _, RESTARTS_DEFAULT as _, RESTARTS_MAX as _, SCHEMA as _, STOP_SIGNAL_DEFAULT as _,
    command as _, read as _,
};
use pkgctl::package::kind::script::{SCHEMA as _, ScriptResource as _, read as _};
use pkgctl::package::kind::systemd::{SCHEMA as _, SystemdResource as _, read as _};
use pkgctl::package::kind::volume_group::{SCHEMA as _, VolumeGroupResource as _, group_of as _, read as _};
use pkgctl::package::kind::{
    Field as _, FilesystemResource as _, Given as _, Guarantee as _, Hold as _, IpResource as _, Kind as _,
    LunResource as _, MASK as _, Named as _, OcfResource as _, ProgramResource as _, Schema as _, ScriptResource as _,
    Spec as _, SystemdResource as _, Verb as _, Verbs as _, VolumeGroupResource as _, filesystem as _, ip as _,
    lun as _, mask_arguments as _, ocf as _, program as _, script as _, systemd as _, volume_group as _,
};
use pkgctl::package::need::{Advice as _, Examination as _, Finding as _, Need as _, Thing as _, needs as _};
use pkgctl::package::parse::resource::Read as _;
use pkgctl::package::parse::{ALL_NODES as _, located as _, parse_sound_part as _, take_advice as _};
use pkgctl::package::pasted::{odd as _, plain as _, word as _};
use pkgctl::package::wishes::{
    CAPACITY_RULE as _, FIELDS as _, Failback as _, Preference as _, Wishes as _, is_capacity as _, read as _,
};
use pkgctl::package::{
    Advice as _, Check as _, Examination as _, Failback as _, Finding as _, Need as _, OcfResource as _, On as _,
    Page as _, Preference as _, Question as _, ScriptResource as _, SystemdResource as _, Thing as _,
    VolumeGroupResource as _, Wishes as _, group_of as _, kind as _, need as _, needs as _, pasted as _, wishes as _,
};
use pkgctl::raft::standalone::{LogEnd as _, create_standalone as _};
use pkgctl::raft::store::fault::StoreFailure as _;
use pkgctl::raft::store::key::KeyMeaning as _;
use pkgctl::raft::{create_standalone as _, standalone as _};
use pkgctl::resource::check::{Unwell as _, ask as _};
use pkgctl::resource::port::Ran as _;
use pkgctl::resource::program::spec as _;
use pkgctl::resource::reservation::comeback::{Comeback as _, PathOutcome as _, come_back as _};
use pkgctl::resource::reservation::key::ReservationKey as _;
use pkgctl::resource::reservation::leave::{GiveUp as _, give_up as _};
use pkgctl::resource::reservation::take::StepOutcome as _;
use pkgctl::resource::reservation::{
    Comeback as _, Gated as _, PathOutcome as _, ReservationKey as _, StepOutcome as _, come_back as _, comeback as _,
    leave as _,
};
use pkgctl::resource::storage::{activate as _, mount as _, reserve as _, stop as _};
use pkgctl::resource::unit::{start as _, stop as _};
use pkgctl::resource::verbs::{ask as _, start as _, stop as _};
use pkgctl::resource::{Ran as _, check as _, storage as _, unit as _, verbs as _};
use pkgctl::service::home::witness as _;
use pkgctl::service::setup as _;
use pkgctl::service::setup::run as _;
