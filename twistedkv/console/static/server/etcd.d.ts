// The parts of etcd's JSON API that the page uses. Keys and values are base64, 64-bit numbers are strings, and fields
// that are zero or empty are missing. Only the type checker reads this file.
declare namespace etcd {
  type Header = { header: { revision: string } };
  type Range = { key?: string; range_end?: string };
  type Permission = Range & { permType?: "READ" | "WRITE" | "READWRITE" };
  type Put = { key: string; value: string; lease?: string; ignore_lease?: boolean };
  type Compare = { key: string; result: "EQUAL"; target: "MOD"; mod_revision: string };
  type Operation = { request_put?: Put; request_range?: Range; request_delete_range?: Range };
  type KeyValue = {
    key: string;
    value?: string;
    create_revision: string;
    mod_revision: string;
    version: string;
    lease?: string;
  };

  /** The request and the response of each method, by its path below /v3/. */
  interface Methods {
    "auth/disable": [Empty, Header];
    "auth/enable": [Empty, Header];
    "auth/role/add": [{ name: string }, Header];
    "auth/role/delete": [{ role: string }, Header];
    "auth/role/get": [{ role: string }, { perm?: Permission[] }];
    "auth/role/grant": [{ name: string; perm: Range & { permType: string } }, Header];
    "auth/role/revoke": [Range & { role: string }, Header];
    "auth/status": [Empty, { enabled?: boolean; authRevision?: string }];
    "auth/user/add": [{ name: string; password?: string; options?: { no_password: boolean } }, Header];
    "auth/user/changepw": [{ name: string; password: string }, Header];
    "auth/user/delete": [{ name: string }, Header];
    "auth/user/get": [
      { name: string; with_options?: boolean },
      { roles?: string[]; options?: { no_password?: boolean } },
    ];
    "auth/user/grant": [{ user: string; role: string }, Header];
    "auth/user/revoke": [{ name: string; role: string }, Header];
    "kv/deleterange": [Range, Header & { deleted?: string }];
    "kv/range": [Range & { revision?: string; count_only?: boolean }, Header & { kvs?: KeyValue[]; count?: string }];
    "kv/txn": [
      { compare?: Compare[]; success: Operation[] },
      Header & { succeeded?: boolean; responses?: { response_range?: { kvs?: KeyValue[] } }[] },
    ];
    "lease/grant": [{ TTL: string }, { ID: string }];
    "lease/leases": [Empty, Header & { leases?: { ID: string }[] }];
    "lease/revoke": [{ ID: string }, Header];
    "lease/timetolive": [{ ID: string; keys: boolean }, Header & { keys?: string[] }];
    "maintenance/alarm": [{ action: "DEACTIVATE"; memberID: string; alarm: string }, Header];
  }

  /** A key or directory of the v2 API. Its name and value are text. */
  type V2Node = {
    key: string;
    value?: string;
    dir?: boolean;
    nodes?: V2Node[];
    ttl?: number;
    createdIndex: number;
    modifiedIndex: number;
  };
}
