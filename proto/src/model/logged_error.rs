//! The common errors that a node recognizes in a task's log. Only their kind leaves the node, because a log may hold
//! secrets.

use serde::{Deserialize, Serialize};

/// Each variant's name in snake case is stored, so it never changes. A name from a newer release decodes as `Unknown`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum LoggedError {
    // The program's own resources
    OpenFiles,
    Threads,
    /// The limit is that of the language's runtime, not of the container.
    HeapFull,
    /// A web server has as many connections or workers as its configuration allows.
    WebServerLimit,
    /// nginx refuses a request or an answer for its size.
    RequestLimit,
    /// nginx refuses requests for their rate or number.
    RequestRate,
    /// An application server ends the requests that take too long.
    WorkerTimeout,
    SharedMemory,
    NoSpace,
    /// The error EFBIG.
    FileSize,
    ReadOnlyFiles,
    FilePermission,
    /// The error EPERM, which a missing capability or an immutable file causes.
    NotPermitted,
    /// A program refuses a private key that other users may read.
    KeyFileMode,
    /// Either the ephemeral ports are used up, or the program binds to an address that it does not have.
    LocalAddress,
    AddressInUse,
    PrivilegedPort,
    MissingCode,
    /// A file of the program's own code cannot be compiled.
    InvalidCode,
    Configuration,
    MissingVariable,
    MissingFile,
    /// The missing file is in `/run/secrets`.
    MissingSecret,
    PidFile,
    /// A file changes or vanishes while the program copies it.
    ChangingFile,
    /// A server's certificate does not belong to its private key.
    KeyMismatch,
    ParseError,
    Encoding,
    /// Any other exception, which says only that the code did not expect its input.
    Exception,

    // Its connections to servers
    NameLookup,
    ConnectionRefused,
    ConnectionReset,
    Unreachable,
    Certificate,
    /// A server's certificate is for another host name.
    CertificateName,
    /// The program's own certificate revocation list has expired or is missing.
    RevocationList,
    /// The program and a server have no version or cipher of TLS in common, or only one of them uses TLS.
    TlsHandshake,
    ClientCertificate,
    /// A certificate or a token is from the future, or a server finds the request's time wrong.
    Clock,
    /// A server accepts the connection, but does not answer in time.
    ReadTimeout,
    Login,
    RedisLogin,
    /// PostgreSQL tells this only to its own log. Its client sees a wrong password.
    ExpiredPassword,
    AccessRule,
    /// PostgreSQL has `ALLOW_CONNECTIONS false` for the database.
    ClosedDatabase,
    /// Redis has no password, and accepts only local clients.
    ProtectedMode,
    ConnectionLimit,
    PoolExhausted,
    ClosedConnection,

    // The answers of an API or a mail server that it calls
    ApiKey,
    ApiForbidden,
    ApiQuota,
    ApiFailure,
    /// Any other 4xx status.
    ApiRefusal,
    UnfollowedRedirect,
    MailRefused,
    /// Any other error of an HTTP client.
    CallFailed,

    // Its database
    MissingDatabase,
    Schema,
    /// The tables exist, but a query does not fit their types, constraints or functions.
    QueryMismatch,
    /// A table that the program creates exists already.
    ExistingTable,
    /// The client demands TLS, which the database does not offer.
    DatabaseTls,
    /// Any other error with which a database answers.
    QueryError,
    MissingPartition,
    /// The database starts, recovers or shuts down.
    DatabaseNotReady,
    /// A query or a value exceeds one of the database's settings.
    DatabaseLimit,
    /// MySQL has as many prepared statements as it allows, which any of its clients may hold.
    StatementLimit,
    /// A table of MySQL has filled its disk, or the memory that its engine may use.
    FullTable,
    IndexRowSize,
    RedisLimit,
    /// The database has forgotten a prepared statement, a script or a consumer group, or can no longer use it.
    LostSetup,
    Privilege,
    Lock,
    QueryTimeout,
    SequenceExhausted,
    DuplicateKey,
    /// A value does not meet a constraint, or does not have its column's type.
    RefusedValue,
    ValueTooLarge,
    Deadlock,
    /// The program keeps using a transaction after one of its statements has failed.
    AbortedTransaction,
    TransactionIds,
    ReadOnlyDatabase,
    /// Redis is a replica.
    ReadOnlyReplica,
    CacheFull,
    WrongKeyType,
    /// A Lua script or a function keeps Redis from answering.
    BusyScript,
    /// Redis refuses writes because it cannot save its data.
    SaveFailed,
    /// Redis refuses commands because it lacks a replica or its primary.
    MissingPeer,
    /// Not all slots of a Redis cluster are served.
    ClusterDown,
    DamagedData,
    /// Only an index is damaged, which the database can rebuild.
    DamagedIndex,
    /// PostgreSQL lacks the files of a tablespace, whose directory may not be in a volume.
    MissingTablespace,
    /// PostgreSQL does not start, because it cannot load one of its `shared_preload_libraries`.
    PreloadedLibrary,
    IncompatibleData,
    DataInUse,
    EmptyLockFile,

    #[serde(other)]
    Unknown,
}

impl LoggedError {
    /// Returns whether a database reports data as damaged or missing.
    #[must_use]
    pub fn may_mean_lost_data(self) -> bool {
        matches!(self, Self::Schema | Self::MissingDatabase | Self::DamagedData)
    }

    /// Returns whether a database gives this error to its clients.
    #[must_use]
    pub fn is_of_database(self) -> bool {
        self.is_about_client()
            || matches!(
                self,
                Self::SequenceExhausted
                    | Self::TransactionIds
                    | Self::CacheFull
                    | Self::WrongKeyType
                    | Self::BusyScript
                    | Self::DatabaseNotReady
                    | Self::DamagedIndex
                    | Self::MissingTablespace
                    | Self::SaveFailed
                    | Self::MissingPeer
                    | Self::ClusterDown
            )
    }

    /// Returns whether a server logs this error about the requests of a client.
    #[must_use]
    pub fn is_about_client(self) -> bool {
        matches!(
            self,
            Self::Login
                | Self::ExpiredPassword
                | Self::ValueTooLarge
                | Self::IndexRowSize
                | Self::ClosedDatabase
                | Self::ReadOnlyReplica
                | Self::RedisLimit
                | Self::RedisLogin
                | Self::ProtectedMode
                | Self::AccessRule
                | Self::ConnectionLimit
                | Self::MissingDatabase
                | Self::Schema
                | Self::QueryMismatch
                | Self::ExistingTable
                | Self::DatabaseTls
                | Self::QueryError
                | Self::MissingPartition
                | Self::DatabaseLimit
                | Self::StatementLimit
                | Self::FullTable
                | Self::LostSetup
                | Self::Privilege
                | Self::DuplicateKey
                | Self::RefusedValue
                | Self::Deadlock
                | Self::AbortedTransaction
                | Self::Lock
                | Self::QueryTimeout
                | Self::ReadOnlyDatabase
        )
    }

    /// Returns whether this only says where to look, so that any other evidence is better.
    #[must_use]
    pub fn is_vague(self) -> bool {
        matches!(self, Self::Exception | Self::QueryError | Self::CallFailed)
    }

    /// Returns whether a client may log this when a query of its own, or of its backend, has failed.
    #[must_use]
    pub fn may_follow_failed_query(self) -> bool {
        self.is_vague() || matches!(self, Self::AbortedTransaction | Self::ApiFailure | Self::MissingFile)
    }

    /// Returns whether this error often only follows from another, which then explains more.
    #[must_use]
    pub fn may_be_an_effect(self) -> bool {
        self.may_follow_failed_query()
            || matches!(
                self,
                Self::ApiRefusal
                    | Self::DatabaseNotReady
                    | Self::ParseError
                    | Self::ReadTimeout
                    | Self::SaveFailed
                    | Self::WorkerTimeout
            )
    }

    /// Returns whether this error explains any other that is logged with it.
    #[must_use]
    pub fn is_root_cause(self) -> bool {
        self.may_mean_lost_data() || matches!(self, Self::ExpiredPassword | Self::MissingTablespace)
    }
}
