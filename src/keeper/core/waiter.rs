//! Identifies the request to which an outcome belongs.

/// A pending operation. Includes the connection because a later agent may reuse the id.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Waiter {
    /// The sequence number of the agent's connection.
    pub connection: u64,
    /// The operation's id in that connection.
    pub id: u64,
}
