//! The `pkgctl` binary.

fn main() -> std::process::ExitCode {
    pkgctl::main()
}
