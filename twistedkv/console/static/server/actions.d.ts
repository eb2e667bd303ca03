// The actions and streams of console/actions/routes.py, whose functions describe the fields. Names, keys and values are
// base64, revisions and IDs are strings, and times are seconds since 1970. Only the type checker reads this file.
declare namespace server {
  /** The parameters and the answer of each action. */
  interface Actions {
    access: [{ user: string; key: string; rangeEnd: string }, Access];
    "add-member": [
      { name: string; peerURLs: string[]; isLearner: boolean; isReplica: boolean },
      Record<string, string>,
    ];
    "add-user": [
      { name: string; prefixes: string[]; services: string[]; isInvited: boolean; password?: string },
      { report: string[]; token?: string; isOnlyLocal?: boolean },
    ];
    "check-cluster": [Empty, Finding[]];
    "compare-members": [Empty, Finding[]];
    "verify-backup": [Empty, Finding[]];
    "disable-instance": [{ service: string; address: string; reason: string }, null];
    "enable-instance": [{ service: string; address: string }, null];
    "folder-history": [{ prefix: string; before: string }, FolderHistory];
    "has-v2-keys": [Empty, boolean];
    "v2-warning": [Empty, string];
    "value-at": [{ key: string; revision: string }, string | null];
    health: [Empty, { health: Health; members: string[] }];
    holding: [{ name: string; revision: string }, Start];
    latest: [{ after: string; deletedIn?: string }, Latest<LatestChange>];
    leases: [{ ids: string[]; searched: string }, Lease[]];
    "leases-left": [{ ids: string[] }, Record<string, number | null>];
    level: [{ prefix: string; flat: boolean; after?: string }, Level];
    login: [{ user?: string; password?: string }, Empty];
    "login-method": [Empty, { method: LoginMethod }];
    logout: [Empty, Empty];
    "made-changes": [Empty, Made[]];
    marks: [{ prefix: string }, { revisions: string[]; isComplete: boolean }];
    "matching-keys": [{ words: string; names: string[] }, Entry[]];
    "move-leader": [{ id: string }, null];
    "past-changes": [HistoryPart & { prefix: string; limit: number }, PastChanges];
    "promote-member": [{ id: string }, null];
    queues: [{ names: string[] }, Queue[]];
    quotas: [Empty, Quotas];
    "remove-member": [{ id: string }, null];
    "revision-at": [{ time: number }, number];
    rights: [Empty, Rights];
    "service-changes": [{ after: string }, Latest<ServiceChange>];
    services: [Empty, Services];
    session: [Empty, Session];
    "set-quota": [QuotaChange, null];
    stop: [{ job: string }, null];
    timeline: [{ prefix: string }, { oldest: number; newest: number; hasTimes: boolean }];
    times: [{ revisions: string[] }, Record<string, number>];
    users: [Empty, Users];
    v2: [{ key: string; method?: "PUT" | "DELETE"; form?: object }, { node: etcd.V2Node }];
  }

  /** The parameters of each stream, and one of its lines. */
  interface Streams {
    apply: [{ plan: string; message: string }, Made];
    "bring-back": [
      { prefix: string; revision: string; lastRevision?: string; names?: string[]; replaces: boolean } & Planning,
      Line,
    ];
    changes: [{ prefix?: string; limit?: number; after?: string }, Batch | { problem: string }];
    cluster: [Empty, Partial<Cluster> & { health: Health; samples: Sample[]; isComplete: boolean }];
    copy: [{ from: string; to: string; isLevel: boolean; moves: boolean; revision: string } & Planning, Line];
    defragment: [{ ids: string[] }, { id: string; size: number; newSize?: number }];
    "delete-level": [{ prefix: string } & Planning, Line];
    edit: [{ edits: Edit[]; message?: string } & Planning, Line];
    deleted: [{ prefix: string; before: string }, Latest<Deletion> & { unlisted: number }];
    "earlier-changes": [{ before: string }, Latest<LatestChange>];
    "earlier-service-changes": [{ before: string }, Latest<ServiceChange>];
    export: [
      { prefix: string; revision: string; isYaml: boolean; isPreview?: boolean },
      Progress & { text: string; names: string[]; secret: string },
    ];
    import: [Record<"name" | "content" | "from" | "to" | "nested" | "format" | "encoding", string> & Planning, Line];
    job: [{ job: string }, Made];
    restore: [Sides & { names?: string[]; filter?: string } & Planning, Line];
    table: [
      Partial<Sides> & { prefix: string; filter: string; order: Order; isDescending: boolean; limit: number },
      Progress | Table,
    ];
    undo: [{ job: string } & Planning, Line];
    history: [{ key: string }, Revision[] | { compacted: string }];
    search: [{ words: string; after: string }, { entries: Entry[]; last: string; left: number; more?: boolean }];
    sizes: [{ prefixes: string[] }, Size & { name: string }];
    snapshot: [Empty, { url: string } | { sent: number; of: number }];
  }

  type LoginMethod = "token" | "password" | "none" | "certificate";
  type Session = {
    name: string;
    user: string;
    hasPassword: boolean;
    isReadOnly: boolean;
    servers: string[];
    version: string;
  };

  // Keys
  type Entry = { name: string; isLevel?: boolean; lease?: string; piece?: string[]; isSecret?: boolean };
  type Level = { entries: Entry[]; more: boolean; revision?: string; isRestricted?: boolean };
  type Size = { count: number; bytes: number | null };
  type Progress = { done: number; of: number; isReading?: boolean };
  type Preview = { revision: string; bytes: number; preview: string };
  type Origin = { time: number; author: string; message: string };
  type Revision = Preview & Origin & { change: string };
  type Change = Preview & { name: string; isDeleted: boolean; isNew: boolean; lease: string };
  type Batch = { revision: string; changes: Change[]; skipped: number; skippedLeases?: string[]; ranges?: string };
  type Position = { revision: string; name: string };
  type HistoryPart = Position & { after: string };
  type PastChanges = { changes: (Change & { time: number })[]; rest: Position | null; isCompacted: boolean };

  // Folders
  type ChangedKey = { name: string; change: string };
  type FolderChange = Origin & { revisions: string[]; keys: ChangedKey[]; count: number; isPartial: boolean };
  type FolderHistory = { changes: FolderChange[]; next?: string; compacted?: number };
  type Order = "name" | "value" | "changed";
  type Sides = { prefix: string; otherPrefix: string; otherRevision: string };
  type Cell = { start: string; bytes: number; revision: string; lease: string };
  type Row = { name: string; left: Cell | null; right: Cell | null; differs?: boolean };
  type Table = { rows: Row[]; count: number; differing: number; times: Record<string, number> };

  // Plans, and the jobs that apply them. With `isPreview` a stream ends with its plan; without, it goes on as "apply".
  type Planning = { isPreview?: boolean; liveLeases?: boolean; endedLeases?: boolean };
  type Line = Progress | Plan | Made;
  type Edit = { name: string; value: string | null; seen?: string; lease?: string };
  /** Every second piece is highlighted. */
  type DiffLine = { mark: "same" | "removed" | "added" | "note"; pieces: string[] };
  type PlannedChange = {
    name: string;
    action: "created" | "changed" | "deleted";
    lines: DiffLine[];
    isSecret: boolean;
    lease: "" | "keeps" | "gets" | "had" | "loses";
    warning: string;
  };
  type Reason = "live-lease" | "had-lease" | "exists" | "changed-since" | "forbidden" | "too-large";
  type Omitted = { reason: Reason; count: number; names: string[] };
  type Kind = "revert" | "copy" | "rename" | "delete" | "import" | "save" | "update" | "bring-back";
  /** `undone` is 0 for a change, 1 for its undo, 2 for the redo, and so on. `place` is the only key, or a folder. */
  type Subject = { kind: Kind; undone: number; place: string; from?: string; to?: string };
  type Plan = Subject & {
    plan: string;
    changes: PlannedChange[];
    created: number;
    changed: number;
    deleted: number;
    same: number;
    omitted: Omitted[];
    warnings: { name: string; text: string }[];
    warningCount: number;
    transactions: number;
    exported?: string;
  };
  /** `problem` is empty if the user has stopped the job. */
  type Made = Subject & {
    job: string;
    state: "running" | "done" | "stopped";
    problem: string;
    done: number;
    isUncertain: boolean;
    of: number;
    omitted: Omitted[];
    revision: string;
    ageS: number;
    undoes: string;
    isUndone: boolean;
  };

  // The first page, and services. A time is 0 if it is not known.
  type Latest<T> = { revision: string; changes: T[]; searched: Searched };
  type Searched = {
    oldest: string;
    time: number;
    end: "" | "complete" | "compacted" | "full" | "distance" | "time"; // empty while the search goes on
    done: number;
    of: number;
  };
  type Dated = { name: string; revision: string; time: number };
  type Repeated = { revision: string; repeats?: number; since?: string };
  type LatestChange = Dated &
    Repeated & {
      change: "created" | "changed" | "deleted";
      count: number;
      bytes: number;
      preview: string;
    };
  type Deletion = LatestChange & {
    lastRevision: string;
    prefix: string;
    names?: string[];
    isBack: boolean;
    isCut: boolean;
  };
  type Instance = Dated & { service: string; address: string; tags: string[] };
  type ServiceChange = Instance & { change: "came" | "changed" | "went" };
  type InstanceStatus = Instance & {
    state: "passing" | "warning" | "failing" | "maintenance" | "leaving";
    stateTime: number;
    output: string;
    isRegistered: boolean;
    node: string;
    id: string;
    isNodeDown: boolean;
    meta: Record<string, string>;
    weight: number;
  };
  type Services = {
    instances: InstanceStatus[];
    malformed: { name: string; reason: string }[];
    more: boolean;
    mayRead: boolean;
  };

  // Leases and locks
  type Lease = { id: string; ttl: number; granted: number; count: number; keys: string[]; queues: string[] };
  type Contender = { key: string; value: string; bytes: number; lease: string; revision: string; isRegular: boolean };
  type Queue = {
    name: string;
    count: number;
    contenders: Contender[];
    isRefused?: boolean;
    consul?: { key: string; holder: string };
  };
  type Start = { time: number; isEarlier: boolean };

  // Users
  type Users = {
    isEnabled: boolean;
    isComplete: boolean;
    user: string;
    revision: string;
    users: string[];
    roles: string[];
  };
  type Verdict = { isAllowed: boolean; grants: (etcd.Permission & { role: string })[] };
  type Access = { roles: string[]; isRoot: boolean; read: Verdict; write: Verdict };

  // Quotas; see admin/quotas.py
  type Limit = "size_bytes" | "keys" | "writes" | "reads" | "watches" | "leases";
  type Meter = { name: Limit; used: number; limit: number | null; isHigh: boolean; isDefault: boolean; member: string };
  type QuotaSubject = {
    kind: "prefix" | "every_user" | "user";
    name: string;
    onlyWarns: boolean;
    ownQuota: { onlyWarns: boolean } | null;
    isExempt: boolean;
    refused: number;
    warned: number;
    meters: Meter[];
  };
  type QuotaChange = {
    kind: string;
    name: string;
    limits: Record<string, string>;
    onlyWarns?: boolean;
    allowsPartialName: boolean;
  };
  type Quotas = { subjects: QuotaSubject[]; notes: string[]; isOneMember: boolean };

  // The cluster; see monitor.py
  type Rights = { isAdmin: boolean; onlyMember?: string };
  type Finding = { level: "problem" | "warning" | "ok"; text: string; advice?: string };
  type Alarm = { member: string; alarm: string };
  type Votes = { voters: number; up: number; quorum: number };
  type Health = {
    state: "healthy" | "degraded" | "no quorum" | "alarm" | "unreachable" | "not signed in";
    text: string;
  };
  type Standby = { url: string; state: string };
  type Cluster = { health: Health; votes: Votes; alarms: Alarm[]; members: Member[]; standbys: Standby[] };
  type Protection = {
    backupEvery: number;
    backupTime: number;
    backupBytes: number;
    changesWaiting: number | null;
    isEncrypted: boolean;
    renews: boolean;
  };
  type Measure = "requests_per_s" | "latency_ms" | "sync_ms" | "events_per_s";
  type Sample = { time: number; span: number; members: Record<string, Record<Measure, number | null> | undefined> };
  type Status = {
    isLeader: boolean;
    hasLeader: boolean;
    release: string;
    database: string;
    size: number;
    used: number;
    quota: number;
    quotaUsed: number;
    memory: { used: number; room: number };
    term: number;
    index: number;
    lag: number;
    errors: string[];
    certificateEnd: number | null;
    metricsError: string;
    protection: Protection | null;
  };
  /** A member has either all fields of the status or none. */
  type Member = {
    number: number;
    id: string;
    name: string;
    isLearner: boolean;
    isReplica: boolean;
    isUp: boolean;
    isRunning: boolean;
    error: string;
    urls: string[];
  } & (Status | { [Field in keyof Status]?: undefined });
}
