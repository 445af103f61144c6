//! Uses a seccomp filter to simulate kernels without `close_range` (before 5.9) or without its CLOEXEC flag (before
//! 5.11).

use libc::{
    BPF_ABS, BPF_JEQ, BPF_JMP, BPF_K, BPF_LD, BPF_RET, BPF_W, PR_SET_NO_NEW_PRIVS, PR_SET_SECCOMP, SECCOMP_MODE_FILTER,
    SECCOMP_RET_ALLOW, SECCOMP_RET_ERRNO, c_ulong, sock_filter, sock_fprog,
};
use nix::errno::Errno;

/// Offsets in `seccomp_data` of the system call number and of the lower half of the third argument.
const NUMBER: u32 = 0;
const FLAGS: u32 = 16 + 2 * 8;

#[derive(Clone, Copy, Debug)]
pub enum Kernel {
    /// 5.8: no such call.
    WithoutTheCall,
    /// 5.10: no `CLOSE_RANGE_CLOEXEC`.
    WithoutTheFlag,
}

/// Runs `test` on a thread with the filter, which its child processes inherit.
pub fn on(kernel: Kernel, test: impl FnOnce() + Send) {
    std::thread::scope(|scope| {
        let thread = scope.spawn(move || {
            serve(kernel);
            test();
        });
        thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic));
    });
}

fn serve(kernel: Kernel) {
    let statement = |code: u32, k: u32| sock_filter { code: code as u16, jt: 0, jf: 0, k };
    let unless = |k: u32, skip: u8| sock_filter { code: (BPF_JMP | BPF_JEQ | BPF_K) as u16, jt: 0, jf: skip, k };
    let refuse = |errno: Errno| statement(BPF_RET | BPF_K, SECCOMP_RET_ERRNO | errno as u32);
    let load = |at| statement(BPF_LD | BPF_W | BPF_ABS, at);
    let allow = statement(BPF_RET | BPF_K, SECCOMP_RET_ALLOW);
    let call = u32::try_from(libc::SYS_close_range).unwrap();
    // `unless(value, n)` skips n instructions if the loaded value differs.
    let mut filter = match kernel {
        Kernel::WithoutTheCall => vec![load(NUMBER), unless(call, 1), refuse(Errno::ENOSYS), allow],
        Kernel::WithoutTheFlag => {
            vec![load(NUMBER), unless(call, 2), load(FLAGS), unless(0, 1), allow, refuse(Errno::EINVAL)]
        }
    };
    let program = sock_fprog { len: u16::try_from(filter.len()).unwrap(), filter: filter.as_mut_ptr() };
    let (yes, no): (c_ulong, c_ulong) = (1, 0);
    // SAFETY: the kernel reads `program` and `filter` only during the call, and this thread owns both.
    let set = unsafe {
        libc::prctl(PR_SET_NO_NEW_PRIVS, yes, no, no, no);
        libc::prctl(PR_SET_SECCOMP, c_ulong::from(SECCOMP_MODE_FILTER), &program)
    };
    Errno::result(set).expect("a filter can be set");
}
