//! The public paths of release 0.1.0. Never remove one.

use pkgctl::agent::ask::{Answer as _, Question as _};
use pkgctl::agent::platform::Platform as _;
use pkgctl::agent::{Agent as _, Parts as _, ask as _, platform as _};
use pkgctl::api::door::{Door as _, DoorError as _, TOKEN_VALID_S as _, TokenOffer as _};
use pkgctl::api::failure::Refusal as _;
use pkgctl::api::local::Local as _;
use pkgctl::api::routes::{
    APPLIED as _, Body as _, By as _, CREATED as _, Leaving as _, LocalDoor as _, NEXT_OFFSET as _, REVISION as _,
    describe as _, local_routes as _, no_such_method as _, plain_routes as _, routes as _,
};
use pkgctl::api::types::kv::{
    KvChange as _, KvCondition as _, KvDeleted as _, KvFound as _, KvGone as _, KvItem as _, KvList as _, KvOne as _,
    KvOutcome as _, KvPut as _, KvSaved as _, KvTxn as _, KvUnmet as _, Meant as _, SeedValue as _, Shown as _,
    TXN_TEXT_MAX_BYTES as _,
};
use pkgctl::api::types::raft::{
    Leading as _, LeavePlan as _, LeaveRequest as _, Left as _, OtherMember as _, RaftMember as _, RaftView as _,
    StandaloneBegun as _, StandalonePlan as _, StandaloneRequest as _, StepDownRequest as _,
};
use pkgctl::api::types::{
    Changed as _, ClientIssued as _, ClientRequest as _, ClientView as _, ClusterStatus as _, DatagramKeys as _,
    DefineRequest as _, Failure as _, FenceOrder as _, FenceRequest as _, FenceSet as _, FenceTest as _,
    FenceView as _, InitRequest as _, IssuedToken as _, JoinRequest as _, Joined as _, MEMBER_UNREACHABLE as _,
    MoveRequest as _, Moving as _, NodeRequest as _, NodeStatus as _, Owner as _, PackageDetail as _, Progress as _,
    RemoveRequest as _, RemovedNode as _, Status as _, StopRequest as _, Stopped as _, TOKEN_REFUSED as _, kv as _,
    raft as _,
};
use pkgctl::api::{door as _, failure as _, local as _, routes as _, types as _};
use pkgctl::bounded::{
    Limit as _, TooLarge as _, in_units as _, line as _, read as _, read_file as _, read_open as _, read_text as _,
    text as _,
};
use pkgctl::cli::alias::spelled_out as _;
use pkgctl::cli::args::{
    Agent as _, Args as _, Clear as _, Cluster as _, ClusterClient as _, ClusterInit as _, ClusterJoin as _,
    ClusterLeave as _, ClusterRemove as _, ClusterRevoke as _, ClusterSecret as _, Delete as _, Fence as _,
    FenceActionArg as _, FenceConfirm as _, FenceEnd as _, FenceNode as _, FenceSet as _, FirstBoot as _,
    ForceStandalone as _, Halt as _, Init as _, Leave as _, Like as _, Logs as _, Move as _, Node as _,
    ProfileArg as _, Raft as _, RaftAdd as _, Run as _, Serve as _, Status as _, StepDown as _, Stop as _, Typed as _,
    Verb as _,
};
use pkgctl::cli::exit::Failed as _;
use pkgctl::cli::introduction::{
    There as _, explained as _, read as _, resolve as _, secret as _, there as _, token_from as _,
};
use pkgctl::cli::kv::verbs::{
    Act as _, EXAMPLES as _, Get as _, If as _, Kv as _, Level as _, List as _, Load as _, Owner as _, Save as _,
    Set as _, TxnFile as _, Unset as _, Watch as _,
};
use pkgctl::cli::kv::{kv as _, verbs as _};
use pkgctl::cli::reach::{Reach as _, Way as _, config_dir as _, endpoint as _};
use pkgctl::cli::{
    alias as _, args as _, exit as _, introduction as _, kv as _, parse as _, perform as _, print_table as _,
    reach as _, report as _, run_verb as _, until_it_answers as _, until_it_votes as _,
};
use pkgctl::config::{
    AGENT_GRACE_DEFAULT as _, Config as _, FILE_LIMIT as _, PORT_DEFAULT as _, Places as _, REMOVAL_FILE as _,
    SNAPSHOT_PERIOD as _, SNAPSHOT_PERIOD_DEFAULT as _, Scheduling as _, WATCHDOG_TIMEOUT as _,
    WATCHDOG_TIMEOUT_DEFAULT as _,
};
use pkgctl::engine::apply::{
    Applied as _, apply as _, apply_blank as _, apply_membership as _, apply_under as _, removal_waits_for_nobody as _,
};
use pkgctl::engine::check::{
    Claim as _, Violation as _, consistent as _, equal_states as _, one_actor as _, tokens_rise as _,
};
use pkgctl::engine::codec::{
    DecodeError as _, ENVELOPE_BYTES as _, VERSION as _, decode as _, encode as _, open as _, seal as _,
};
use pkgctl::engine::command::{
    Command as _, Entry as _, INTRODUCED_TOKENS_MAX as _, JOIN_TOKENS_MAX as _, LEASE_SET_MAX as _, NewNode as _,
    PACKAGES_MAX as _, RESOURCES_MAX as _, Rejected as _, ReleaseOutcome as _, Reply as _, StopScope as _,
    TTL_MAX as _, TTL_MIN as _, Takeover as _,
};
use pkgctl::engine::event::{Event as _, LEDGER_MAX as _, TEXT_MAX_BYTES as _, Timeline as _};
use pkgctl::engine::fallback::{
    Alone as _, Fallback as _, Former as _, INDEX_GAP as _, NotAlone as _, Word as _, go_alone as _, may_go_alone as _,
};
use pkgctl::engine::fence::call::{CODE_OFF as _, CODE_ON as _, FenceAsk as _, FenceSaid as _, FenceVerb as _};
use pkgctl::engine::fence::metadata::{METADATA_MAX_BYTES as _, Metadata as _, Parameter as _};
use pkgctl::engine::fence::secret::{MASK as _, is_secret as _, secrets_of as _, shown as _, strike as _};
use pkgctl::engine::fence::{
    Awaiting as _, FenceAction as _, FenceDevice as _, FenceOutcome as _, Fencing as _, OPTION_MAX_BYTES as _,
    OPTIONS_MAX as _, RETRY_FIRST as _, RETRY_MAX as _, TIMEOUT_DEFAULT as _, TIMEOUT_MAX as _, TIMEOUT_MIN as _,
    call as _, metadata as _, secret as _,
};
use pkgctl::engine::frame::{FrameError as _, Frames as _, PREFIX_BYTES as _, encode as _};
use pkgctl::engine::ids::{
    ClusterId as _, FOUNDER as _, Incarnation as _, LogIndex as _, NodeId as _, Nonce as _, SessionId as _, SetId as _,
    Token as _,
};
use pkgctl::engine::keys::{KeyStep as _, Rotation as _};
use pkgctl::engine::kv::compare::{Compare as _, order as _};
use pkgctl::engine::kv::key::{BadKey as _, KEY_MAX_BYTES as _, Key as _};
use pkgctl::engine::kv::range::Range as _;
use pkgctl::engine::kv::requests::{NameTaken as _, REQUESTS_MAX as _, REQUESTS_MAX_BYTES as _, Requests as _};
use pkgctl::engine::kv::tree::{Item as _, Tree as _, check_size as _};
use pkgctl::engine::kv::txn::{
    Change as _, Changed as _, Condition as _, Guard as _, Kept as _, Outcome as _, RequestId as _, Test as _,
    Txn as _, Unmet as _,
};
use pkgctl::engine::kv::value::Value as _;
use pkgctl::engine::kv::{
    BadKey as _, Change as _, Changed as _, Compare as _, Condition as _, Guard as _, ITEM_COST_BYTES as _, Item as _,
    KEY_MAX_BYTES as _, Kept as _, Key as _, Outcome as _, REQUESTS_MAX_BYTES as _, Range as _, RequestId as _,
    TREE_MAX_BYTES as _, TXN_MAX_BYTES as _, TXN_STEPS_MAX as _, Test as _, Tree as _, Txn as _, Unmet as _,
    VALUE_MAX_BYTES as _, Value as _, check_size as _, compare as _, key as _, range as _, requests as _, tree as _,
    txn as _, value as _,
};
use pkgctl::engine::lease::collector::Collector as _;
use pkgctl::engine::lease::holder::{Ending as _, Holder as _, SENDS_MAX as _};
use pkgctl::engine::lease::knowledge::{Fact as _, Knowledge as _, KnownSession as _, Learn as _};
use pkgctl::engine::lease::majority::{Missing as _, current as _, majority as _, of_every_set as _};
use pkgctl::engine::lease::message::{Message as _, Refusal as _};
use pkgctl::engine::lease::promiser::{
    LINES_MAX as _, Notice as _, PARKED_MAX as _, Promiser as _, VOTER_UP_EVERY as _,
};
use pkgctl::engine::lease::reach::{Missing as _, Reach as _, WORD_LASTS as _, may_add as _};
use pkgctl::engine::lease::rules::{Rule as _, Rules as _};
use pkgctl::engine::lease::sets::Retirement as _;
use pkgctl::engine::lease::{
    Collector as _, Ending as _, Fact as _, Holder as _, Knowledge as _, Learn as _, Message as _, Missing as _,
    Notice as _, Promiser as _, Reach as _, Refusal as _, Retirement as _, Rule as _, Rules as _, collector as _,
    holder as _, knowledge as _, majority as _, may_add as _, message as _, promiser as _, reach as _, rules as _,
    sets as _,
};
use pkgctl::engine::operator::{CLIENT_NAME_MAX_BYTES as _, ClientName as _, OPERATORS_MAX as _, Operator as _};
use pkgctl::engine::placement::{Candidate as _, Placement as _, Ruled as _, eligible as _, place as _, stays as _};
use pkgctl::engine::planner::{
    Agreement as _, ChangeStep as _, Decision as _, FAILURE_LASTS_MS as _, Note as _, Observations as _, Plan as _,
    Step as _, Waits as _, plan as _,
};
use pkgctl::engine::profile::{KERNEL_LATENESS as _, Profile as _, RHO_PERMILLE as _, lease_length as _};
use pkgctl::engine::state::{
    Cause as _, Cluster as _, DatagramKey as _, Desired as _, Eligibility as _, Node as _, Ownership as _,
    PackageEntry as _, Phase as _, PhaseReport as _, REMOVED_MAX as _, ResourceReport as _, ResourceState as _,
    Session as _, State as _, Switchover as _, VoterLife as _, Watchdog as _,
};
use pkgctl::engine::supervisor::{
    Action as _, Duty as _, Input as _, REFUSED_RETRY as _, Report as _, STOP_RETRY as _, Settled as _,
    Supervisor as _, duty as _,
};
use pkgctl::engine::time::{BootTime as _, HolderTime as _, VoterTime as _, WallMillis as _};
use pkgctl::engine::view::{NodeView as _, PackageView as _, ResourceView as _, StateWord as _, package_view as _};
use pkgctl::engine::{
    Applied as _, BootTime as _, ClusterId as _, Command as _, FOUNDER as _, HolderTime as _, Incarnation as _,
    LogIndex as _, NodeId as _, Nonce as _, Profile as _, Rejected as _, Reply as _, SessionId as _, SetId as _,
    State as _, Token as _, VoterTime as _, WallMillis as _, apply as _, apply_blank as _, apply_membership as _,
    check as _, codec as _, command as _, event as _, fallback as _, fence as _, frame as _, ids as _, keys as _,
    kv as _, lease as _, operator as _, placement as _, planner as _, profile as _, state as _, supervisor as _,
    time as _, view as _,
};
use pkgctl::host::arp::{ETHERTYPE as _, SENDER_IP_OFFSET as _, announcements as _, claimant as _, probe as _};
use pkgctl::host::block::{
    DeviceNumber as _, beneath as _, is_absence as _, is_free as _, loops_below as _, number as _, stacked_on as _,
};
use pkgctl::host::clock::{
    Clock as _, Now as _, Rates as _, Raw as _, advance as _, armed_at as _, boot_now as _, wall_now as _,
};
use pkgctl::host::fence_agent::{Keep as _, run as _};
use pkgctl::host::keeper_link::{KeeperStart as _, end_keeper as _, open as _};
use pkgctl::host::kill_timer::KillTimer as _;
use pkgctl::host::mounts::{Mounted as _, covering as _, mount_device as _, of_process as _, share as _, unmount as _};
use pkgctl::host::nd::{
    ADVERTISEMENT as _, ETHERTYPE as _, ICMPV6 as _, NEXT_HEADER_OFFSET as _, TARGET_OFFSET as _, TYPE_OFFSET as _,
    announcement as _, claimant as _, probe as _,
};
use pkgctl::host::netlink::nft::batch::{Batch as _, BatchError as _, Nft as _};
use pkgctl::host::netlink::nft::element::{
    LEASE as _, PERMIT as _, Slot as _, clear_permit as _, grant as _, permit as _, renew as _, revoke as _,
    revoke_all as _,
};
use pkgctl::host::netlink::nft::expr::{
    Base as _, Expression as _, Judgement as _, absent_from as _, by_chance as _, constant as _, judge as _,
    judge_by as _, meta_is as _, meta_is_not as _, payload as _, payload_is as _,
};
use pkgctl::host::netlink::nft::shape::{Path as _, Seat as _, Shape as _};
use pkgctl::host::netlink::nft::watch::{RulesetWatch as _, concerns_us as _};
use pkgctl::host::netlink::nft::{
    Batch as _, BatchError as _, Nft as _, Path as _, RulesetWatch as _, Seat as _, Shape as _, Slot as _, TABLE as _,
    batch as _, element as _, expr as _, shape as _, watch as _,
};
use pkgctl::host::netlink::route::{Address as _, Link as _, Route as _};
use pkgctl::host::netlink::sock_diag::{Destroyed as _, destroy_sockets as _};
use pkgctl::host::netlink::socket::{Message as _, Protocol as _, Socket as _, encode as _, messages as _};
use pkgctl::host::netlink::watch::{Change as _, RouteWatch as _, change_of as _};
use pkgctl::host::netlink::{NetlinkError as _, nft as _, route as _, sock_diag as _, socket as _, watch as _};
use pkgctl::host::own_files::{NotOurs as _, append as _, dir as _, fresh as _, lock_file as _};
use pkgctl::host::packets::{FDS_MAX as _, PACKET_MAX_BYTES as _, Packet as _, Packets as _, Wait as _};
use pkgctl::host::pr::BlockDevice as _;
use pkgctl::host::process::{
    Ended as _, Process as _, block_signals as _, close_from as _, close_on_exec_from as _, die_with_parent as _,
    ended_child as _, keep_children as _, reap_child as _, reset_signals as _,
};
use pkgctl::host::sched::{
    KEEPER_PRIORITY as _, LEASH_PRIORITY as _, Scheduling as _, lock_memory as _, ordinary as _, prefer_fifo as _,
    protect_from_oom as _, reset_for_program as _,
};
use pkgctl::host::systemd::{ENVIRONMENT as _, Systemd as _};
use pkgctl::host::tap::{BROADCAST as _, Frame as _, Hears as _, Mac as _, Tap as _};
use pkgctl::host::users::{UserError as _, lookup as _};
use pkgctl::host::watchdog::{Dog as _, Driver as _, TIMEOUT_MIN as _, WatchdogError as _, no_way_out as _};
use pkgctl::host::{
    arp as _, block as _, clock as _, fence_agent as _, keeper_link as _, kill_timer as _, mounts as _, nd as _,
    netlink as _, own_files as _, packets as _, pr as _, process as _, sched as _, systemd as _, tap as _, users as _,
    watchdog as _,
};
use pkgctl::keeper::core::limits::{
    ASK_REPEAT_MIN as _, ASKED_MAX as _, COLLECTIONS_MAX as _, ITEMS_MAX as _, LEASE_VIEW_EVERY as _, LEAVE_WAIT as _,
    SIGKILL as _, SIGTERM as _, STUCK_RETRY as _, SURVEY_REPEAT as _, SURVEY_WAIT as _, SURVEYS_MAX as _,
    TEARDOWN_GRACE as _, WAITERS_MAX as _, WATCHDOG_GRACE as _, WATCHDOG_TTLS as _,
};
use pkgctl::keeper::core::{
    AddressEvent as _, Core as _, Effect as _, Enforcement as _, Input as _, Now as _, ProgramEvent as _,
    Settings as _, StorageEvent as _, WatchdogEvent as _, WatchdogOrder as _, limits as _,
};
use pkgctl::keeper::daemon::command::{main as _, serve as _};
use pkgctl::keeper::daemon::log::Lines as _;
use pkgctl::keeper::daemon::{KeeperError as _, Options as _, WatchdogOptions as _, command as _, log as _, run as _};
use pkgctl::keeper::guard::{
    Grant as _, Next as _, Pace as _, Permit as _, Permitting as _, Renewal as _, Renewed as _, Slice as _,
    horizon as _, kernel_timeout as _,
};
use pkgctl::keeper::ip::{
    Act as _, Clock as _, Event as _, IpError as _, IpWorker as _, Lease as _, Order as _, Setup as _,
};
use pkgctl::keeper::leash::events::{End as _, LeashEvent as _};
use pkgctl::keeper::leash::fault::{ExecFault as _, ExecStep as _, LeashError as _, SetupStep as _};
use pkgctl::keeper::leash::tether::{ExecSpec as _, Leash as _, OpId as _};
use pkgctl::keeper::leash::wire::{
    DEADLINE_BYTES as _, ExecRequest as _, FromInit as _, FromLeash as _, deadline as _, deadline_bytes as _,
};
use pkgctl::keeper::leash::{
    End as _, ExecFault as _, ExecSpec as _, ExecStep as _, Leash as _, LeashError as _, LeashEvent as _, OpId as _,
    SetupStep as _, events as _, fault as _, leash_margin as _, run as _, tether as _, wire as _,
};
use pkgctl::keeper::link::{KeeperEvent as _, KeeperLink as _};
use pkgctl::keeper::protocol::{
    Configuration as _, Credentials as _, Exit as _, FRAME_MAX_BYTES as _, FromKeeper as _, LeaseView as _,
    OLDEST_VERSION as _, Op as _, Outcome as _, Place as _, ProgramSpec as _, Running as _, RunningKind as _,
    Storage as _, ToKeeper as _, VERSION as _, Welcome as _,
};
use pkgctl::keeper::storage::child::Child as _;
use pkgctl::keeper::storage::claims::{Claim as _, Others as _};
use pkgctl::keeper::storage::filesystem::{start as _, stop as _};
use pkgctl::keeper::storage::holders::{device_is_free as _, of_device as _, of_mount as _, patiently as _, told as _};
use pkgctl::keeper::storage::lun::{start as _, stop as _};
use pkgctl::keeper::storage::record::Record as _;
use pkgctl::keeper::storage::role::run as _;
use pkgctl::keeper::storage::{
    Act as _, Answer as _, Order as _, Task as _, child as _, claims as _, filesystem as _, holders as _, lun as _,
    record as _, role as _,
};
use pkgctl::keeper::{core as _, daemon as _, guard as _, ip as _, leash as _, link as _, protocol as _, storage as _};
use pkgctl::lab::demo::cluster::{Cluster as _, PACKAGE as _, WHOLE_WITHIN as _};
use pkgctl::lab::demo::fault::{Fault as _, Outcome as _, run as _};
use pkgctl::lab::demo::observed::run_unleased as _;
use pkgctl::lab::demo::{DemoArgs as _, DemoProfile as _, cluster as _, fault as _, observed as _, run as _};
use pkgctl::lab::verdict::{BEAT as _, Fault as _, JOIN as _, LATE as _, Verdict as _, judge as _};
use pkgctl::lab::{
    CLIENT as _, Cable as _, Direction as _, Lab as _, LabError as _, LabSpec as _, Life as _, Moment as _,
    Observer as _, Output as _, PROBE_EVERY as _, PROBE_LIMIT as _, Place as _, Probe as _, ProbeResult as _,
    Process as _, Reply as _, Stalls as _, bed_main as _, demo as _, enter_main as _, floating_address as _,
    init_main as _, observe_main as _, program_main as _, read_lives as _, unleased_main as _, verdict as _,
    wait_until as _,
};
use pkgctl::net::datagram::{Dropped as _, Drops as _, JOINER as _, Keys as _, MAX_BYTES as _, open as _, seal as _};
use pkgctl::net::frame::{FrameError as _, Header as _, read as _, read_body as _, read_header as _, write as _};
use pkgctl::net::http::{
    ANSWER_TIME_MAX as _, Answer as _, CONNECT_TIME_MAX as _, Call as _, Caller as _, Endpoint as _, GROUP as _,
    HttpError as _, Lines as _, Method as _, SocketError as _, UnixDoor as _, serve_plain as _, serve_stream as _,
    serve_unix as _,
};
use pkgctl::net::identity::authority::{Authority as _, REQUEST_MAX_BYTES as _};
use pkgctl::net::identity::credentials::{Credentials as _, PrivateKey as _, fingerprint as _, fingerprint_pem as _};
use pkgctl::net::identity::files::{DIR_MODE as _, IdentityDir as _, KEY_MODE as _, PEM_LIMIT as _, private_dir as _};
use pkgctl::net::identity::{
    Authority as _, Bearer as _, ClientName as _, Credentials as _, IdentityDir as _, IdentityError as _,
    PEM_LIMIT as _, PrivateKey as _, Subject as _, authority as _, credentials as _, files as _,
};
use pkgctl::net::introduction::proof::{BYTES as _, Purpose as _, Side as _, Transcript as _};
use pkgctl::net::introduction::secret::{
    NotASecret as _, SECRET_MODE as _, SecretError as _, SharedSecret as _, is_there as _,
};
use pkgctl::net::introduction::{
    EXPORTER as _, IN_NO_CLUSTER as _, IntroductionError as _, Invitation as _, Invited as _, Invitee as _, Knock as _,
    Newcomer as _, Purpose as _, SecretError as _, SharedSecret as _, Side as _, TIME_MIN as _, ToCaller as _,
    ToListener as _, Tokens as _, Transcript as _, VERSION as _, Waiting as _, ask_for_token as _, channel as _,
    invite as _, proof as _, put_off as _, secret as _, serve_asker as _, serve_inviter as _,
};
use pkgctl::net::join::{
    JoinError as _, JoinRequest as _, JoinService as _, Joiner as _, KeeperPort as _, LINKS_MAX as _, Member as _,
    TalkError as _, ToJoiner as _, ToMember as _, VERSION as _, Welcome as _, answer_to as _, put_off as _, serve as _,
};
use pkgctl::net::listener::{
    Admits as _, CONNECTIONS_MAX as _, Doors as _, HANDSHAKE_TIME_MAX as _, HANDSHAKES_PER_SOURCE as _,
    JOIN_TIME_MIN as _, JOINS_MAX as _, JOINS_PER_SOURCE as _, ListenError as _, Listener as _, Standing as _,
};
use pkgctl::net::peers::{
    BODY_MAX_BYTES as _, Patience as _, TlsPeers as _, not_a_member as _, refuse as _, serve as _, turn_away as _,
};
use pkgctl::net::presence::answers as _;
use pkgctl::net::random::{bytes as _, cluster_id as _, datagram_key as _, nonce as _};
use pkgctl::net::refusals::{Refusals as _, TELL_EVERY as _, TELL_REMOVED_EVERY as _};
use pkgctl::net::removed::{Removed as _, Told as _};
use pkgctl::net::socket_path::{Found as _, SocketFile as _, look as _};
use pkgctl::net::tls::{
    Accepted as _, ClientStream as _, Expect as _, ServerStream as _, ServerTls as _, Service as _, TlsError as _,
    client as _, connect as _, explain as _, introduction_client as _, introduction_server as _, is_in_no_cluster as _,
    join_client as _,
};
use pkgctl::net::token::{BadToken as _, JoinToken as _, Secret as _, TOKEN_PREFIX as _};
use pkgctl::net::vacant::{Taken as _, prove as _};
use pkgctl::net::{
    datagram as _, frame as _, http as _, identity as _, introduction as _, join as _, listener as _, peers as _,
    presence as _, random as _, refusals as _, removed as _, socket_path as _, tls as _, token as _, vacant as _,
};
use pkgctl::package::conflict::{Claim as _, Conflict as _, addresses as _, conflicts as _};
use pkgctl::package::definition::{IpResource as _, Kind as _, Package as _, ProgramResource as _, Resource as _};
use pkgctl::package::file::keys::{At as _, Keys as _, kind_of as _, name as _, text as _};
use pkgctl::package::file::repair::Damage as _;
use pkgctl::package::file::report::{Found as _, Report as _};
use pkgctl::package::file::sheet::{FILE_MAX_BYTES as _, Sheet as _, too_large as _};
use pkgctl::package::file::suggest::{choice as _, nearest as _};
use pkgctl::package::file::{
    At as _, Keys as _, Report as _, Sheet as _, fault as _, keys as _, repair as _, report as _, sheet as _,
    suggest as _,
};
use pkgctl::package::name::{
    BadName as _, ClusterName as _, NAME_MAX_BYTES as _, NodeName as _, PackageName as _, ResourceName as _,
};
use pkgctl::package::parse::filesystem::{
    KEYS as _, OPTION_MAX_BYTES as _, OPTIONS_MAX as _, is_systems_own as _, read as _,
};
use pkgctl::package::parse::ip::{DEVICE_MAX_BYTES as _, KEYS as _, floating as _, read as _};
use pkgctl::package::parse::lun::{KEYS as _, PATH_MAX_BYTES as _, device as _, plain_path as _, read as _};
use pkgctl::package::parse::program::{
    KEYS as _, OWN_PREFIX as _, RESTART_WINDOW_DEFAULT as _, RESTART_WINDOW_MAX as _, RESTART_WINDOW_MIN as _,
    RESTARTS_DEFAULT as _, RESTARTS_MAX as _, STOP_SIGNAL_DEFAULT as _, read as _,
};
use pkgctl::package::parse::resource::{
    FILESYSTEM_TIMEOUT_DEFAULT as _, IP_TIMEOUT_DEFAULT as _, KEYS as _, KINDS as _, LATER_KINDS as _,
    LUN_TIMEOUT_DEFAULT as _, PROGRAM_TIMEOUT_DEFAULT as _, TIMEOUT_MAX as _, TIMEOUT_MIN as _, is_key as _,
    read_all as _,
};
use pkgctl::package::parse::signal::{REMEDY as _, by_name as _, by_number as _, word as _};
use pkgctl::package::parse::{
    DEFINITION_MAX_BYTES as _, KEYS as _, NODES_MAX as _, RESOURCES_MAX as _, filesystem as _, ip as _, lun as _,
    parse as _, parse_definition as _, program as _, resource as _, signal as _,
};
use pkgctl::package::problem::{PROBLEMS_MAX as _, Problem as _, Problems as _, quoted as _};
use pkgctl::package::storage::{
    FilesystemResource as _, LunResource as _, fencing as _, is_fenced as _, lies_on as _, overlap as _,
};
use pkgctl::package::text::{check as _, diff as _, restart_needed as _, runs_alike as _, to_toml as _};
use pkgctl::package::units::{BadDuration as _, Millis as _};
use pkgctl::package::{
    BadName as _, Claim as _, ClusterName as _, Conflict as _, FilesystemResource as _, IpResource as _, Kind as _,
    LunResource as _, Millis as _, NodeName as _, Package as _, PackageName as _, Problem as _, Problems as _,
    ProgramResource as _, Resource as _, ResourceName as _, addresses as _, check as _, conflict as _, conflicts as _,
    definition as _, diff as _, file as _, is_fenced as _, is_systems_own as _, name as _, parse as _, problem as _,
    restart_needed as _, storage as _, text as _, to_toml as _, units as _,
};
use pkgctl::raft::alone::{LogEnd as _, create_alone as _};
use pkgctl::raft::applied::AppliedState as _;
use pkgctl::raft::compact::{
    KEPT_ENTRIES as _, KEPT_MAX_BYTES as _, LOG_MAX_BYTES as _, LOOK_EVERY as _, SNAPSHOT_PERIOD_DEFAULT as _,
    Sendings as _, Sent as _, UNCOVERED_MAX_BYTES as _,
};
use pkgctl::raft::consensus::{
    Consensus as _, DiskTime as _, Failure as _, Options as _, StartError as _, create_store as _,
    create_store_on as _, identity as _,
};
use pkgctl::raft::feed::{Changes as _, FEED_MAX as _, Feed as _};
use pkgctl::raft::fit::{STALL_MAX as _, Unfit as _};
use pkgctl::raft::members::{MembersError as _, PROMOTE_LAG as _};
use pkgctl::raft::peers::{PeerCall as _, PeerError as _, PeerService as _, Peers as _};
use pkgctl::raft::propose::{Committed as _, ENTRY_MAX_BYTES as _, ProposeError as _, ReadError as _};
use pkgctl::raft::record::{LogMark as _, LogRecord as _, Member as _, Membership as _, Payload as _, Vote as _};
use pkgctl::raft::status::{LeadershipWatch as _, PeerProgress as _, RaftStatus as _, Role as _};
use pkgctl::raft::store::disk::{Disk as _, Part as _, RealDisk as _, settle as _, sync_directory as _};
use pkgctl::raft::store::fault::{Fault as _, Health as _};
use pkgctl::raft::store::identity::{
    IDENTITY_FILE as _, Identity as _, STORE_DIR as _, StoreLock as _, create as _, create_with as _,
    replace_file as _, write_file as _,
};
use pkgctl::raft::store::key::{
    ABOUT as _, COMMITTED as _, PART_BYTES as _, PURGED as _, Place as _, VOTE as _, entry as _, place as _, put as _,
    same_entry as _,
};
use pkgctl::raft::store::load::{Loaded as _, OpenError as _, OpenStore as _, open as _};
use pkgctl::raft::store::log::{Held as _, LogSize as _, LogStore as _};
#[cfg(feature = "redb")]
use pkgctl::raft::store::redb::RedbTable as _;
use pkgctl::raft::store::sled::{SEGMENT_BYTES as _, SledTable as _};
use pkgctl::raft::store::snapshot::{
    DIR as _, Incoming as _, KEPT as _, Snapshot as _, SnapshotFile as _, SnapshotFiles as _, SnapshotHead as _,
};
use pkgctl::raft::store::writer::{
    Done as _, GROUP_BYTES as _, Op as _, Purged as _, QUEUE_MAX as _, TRUNCATED_AT_ONCE as _, TailStep as _,
    Writer as _, WriterQueue as _,
};
use pkgctl::raft::store::{
    Chosen as _, Table as _, Write as _, disk as _, fault as _, identity as _, key as _, load as _, log as _,
    redb as _, sled as _, snapshot as _, writer as _,
};
use pkgctl::raft::watched::{
    CHANGES_MAX as _, CHANGES_MAX_BYTES as _, KvChange as _, Watch as _, WatchEnd as _, Watched as _,
};
use pkgctl::raft::{
    Changes as _, Committed as _, Consensus as _, DiskTime as _, Failure as _, Identity as _, KvChange as _,
    LeadershipWatch as _, LogEnd as _, MembersError as _, OpenError as _, Options as _, PROMOTE_LAG as _,
    PeerCall as _, PeerError as _, PeerProgress as _, PeerService as _, Peers as _, ProposeError as _, RaftStatus as _,
    ReadError as _, Role as _, StartError as _, Unfit as _, Watch as _, WatchEnd as _, alone as _, applied as _,
    compact as _, consensus as _, create_alone as _, create_store as _, create_store_on as _, feed as _, fit as _,
    identity as _, members as _, peers as _, propose as _, record as _, status as _, store as _, watched as _,
    wire as _,
};
use pkgctl::resource::filesystem::{start as _, stop as _};
use pkgctl::resource::ip::{open as _, start as _, stop as _};
use pkgctl::resource::lun::{start as _, stop as _};
use pkgctl::resource::port::{Credentials as _, Host as _, Place as _, ProgramSpec as _, Storage as _, Trouble as _};
use pkgctl::resource::program::{start as _, stop as _};
use pkgctl::resource::reservation::key::{Key as _, Meaning as _, TAG as _, TOKEN_MAX as _, TokenTooLarge as _};
use pkgctl::resource::reservation::memory::{MemoryLun as _, Nexus as _, Port as _};
use pkgctl::resource::reservation::take::{
    GiveUp as _, Policy as _, ROUNDS_MAX as _, Step as _, Take as _, TakeError as _, give_up as _, take as _,
};
use pkgctl::resource::reservation::{
    Abort as _, GiveUp as _, Key as _, Policy as _, PrFault as _, Reservation as _, ReservationKind as _,
    Reservations as _, Step as _, Take as _, TakeError as _, give_up as _, key as _, memory as _, take as _,
};
use pkgctl::resource::{
    Credentials as _, Host as _, Place as _, ProgramSpec as _, Storage as _, Target as _, Trouble as _,
    filesystem as _, guarantee as _, ip as _, lun as _, open as _, port as _, program as _, reservation as _,
    start as _, stop as _,
};
use pkgctl::service::home::{first_boot as _, run as _, start as _, stop as _};
use pkgctl::service::{EXIT_DISK_FAILED as _, home as _, run as _};
use pkgctl::{
    agent as _, api as _, bounded as _, cli as _, config as _, engine as _, host as _, keeper as _, lab as _, net as _,
    package as _, raft as _, resource as _, service as _,
};
