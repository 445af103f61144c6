//! Complete simulation runs, and tests of the checkers. They share one executable, and the library has no unit tests,
//! because each executable compiles all of pkgctl's generic code again.

mod checkers;
mod plants;
mod seeds;
