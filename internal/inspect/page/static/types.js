// The data that the daemon sends, as the Go files of this package define it. Only the type
// checker reads this file. Times are Unix milliseconds, and 0 is unknown.

/**
 * @typedef {object} Frame
 * @property {number} now
 * @property {number} at when the facts were read
 * @property {string} [problem]
 * @property {string} [cluster] its name
 * @property {number} broker
 * @property {number} groups
 * @property {number} needy
 * @property {number} waiting the groups that the causes hold up
 * @property {Cause[]} [causes] the troubles of the cluster, the gravest first
 * @property {string[]} [unknown] what cannot be observed
 * @property {Risk} [risk] to the quorum
 * @property {number} omitted
 * @property {boolean} [cutover] some daemon has --zookeeper-from
 * @property {Record<string, {rows: Record<string, object>, order?: string[]}>} [lists]
 */

/**
 * The type of each list's rows.
 * @typedef {{groups: Group, placements: GroupPlacement, losses: Loss, history: Section, changes: Change,
 *   head: Head, plot: Plot, members: Member, partitions: Partition, moves: Move, picture: Picture, migration: Migration,
 *   verdict: Verdict, problems: Problem, findings: Finding, inventory: {at: number, problem: string, kafka?: string}, daemons: Daemon,
 *   etcd: Section, 'etcd-members': EtcdMember, topics: Topic, estate: Estate, places: Placed, spouts: Spout}} Lists
 */

/** @typedef {number | null} Amount null is unknown */

/**
 * @typedef {{id: string, name: string, kind: string, state: string, members: Amount, partitions: number, owned: number,
 *   lag: Amount, lagPartial?: boolean, trend: string, topics: string[], lastCommit: number, observed: number,
 *   lastMove: number, lastCause: string, migration?: string, placed?: string, troubles: Trouble[], waitsFor?: string, neverCommitted?: boolean,
 *   at?: Place, unread?: Unread, caughtUpAt?: number, command: string}} Group
 * @typedef {{since: number, atLeast?: boolean}} Unread since when the oldest unread record has waited
 * @typedef {{kind: string, what: string, since: number}} Placement
 * @typedef {{id: string, name: string, time: number, what: string, command: string}} Loss
 * @typedef {Placement & {id: string, name: string}} GroupPlacement
 * @typedef {{kind: string, name: string, what: string, why: string, since: number, command: string}} Trouble
 * @typedef {Trouble & {subject: string}} Cause
 * @typedef {{what: string, do: string, command: string}} Risk
 * @typedef {{problem: string, command: string}} Section the head of a list that is read apart
 * @typedef {{time: number, bound?: string, groupId: string, group: string, member: string, action: string, partitions: string,
 *   reason: string}} Change
 */

/**
 * @typedef {{name: string, group: Group | null, strategy: string, where: string[], problem?: string, notes: string[], records?: Records,
 *   placements?: Placement[], loss?: Loss}} Head
 * @typedef {{points: {time: number, lag: Amount}[]}} Plot
 * @typedef {{in_flight: number, redelivered: number, given_up: number}} Records of a share group
 * @typedef {{id: string, label: string, host: string, owns: number, partitions: string, lag: Amount, since: number,
 *   at?: Place, pid?: number, kind?: string, client?: string, address?: string, reserved?: boolean, drained?: boolean, stopping?: boolean, stalled?: boolean, failing?: number, command: string}} Member
 * @typedef {{topic: string, partition: number, owner: string, offset: Amount, end: Amount, lag: Amount, since: number,
 *   waits?: number, producer?: string, overdue?: boolean, share?: {members: number, records: Records | null},
 *   host?: string, unknown?: boolean, also?: string, stores?: string, unread?: Unread, slowest?: boolean, overtaken?: boolean, failing?: boolean, failure?: string,
 *   stalled?: number, neverCommitted?: boolean, unsubscribed?: boolean, problem?: string, setAside?: string, command: string}} Partition
 * @typedef {{time: number, cause: string, handovers: Handover[], more: number, partial: boolean, pause: Amount, command: string}} Move
 * @typedef {{partitions: string, from: string, to: string, pause: Amount}} Handover
 * @typedef {{columns: {time: number, cause: string}[], lanes: Track[], omitted: number}} Picture
 * @typedef {{topic: string, numbers: string, bars: Bar[]}} Track
 * @typedef {{owner: string, columns: number, pause: Amount, untimed?: boolean}} Bar
 * @typedef {{phase: string, to: string, since: number, steps: Step[], notes: string[], command: string}} Migration
 * @typedef {{leads: string, back: boolean, ready: boolean, missing: string[], command: string}} Step
 */

/**
 * @typedef {{state: 'healthy' | 'unhealthy' | 'open', doubt: string, summary: string, at: number, busy: boolean, problems: number,
 *   omitted: number, unsettled: number, notes: string[], command: string}} Verdict
 * @typedef {Cause & {groupId?: string}} Problem
 * @typedef {{severity: string, name: string, path: string, group: string, groupId: string, what: string, means: string,
 *   do: string, command: string}} Finding
 * @typedef {{id: number, address: string, state: 'up' | 'silent' | 'down' | 'unasked', trouble: string, noKafka?: string, leads: Amount,
 *   since: number, command: string}} Daemon
 * @typedef {{name: string, role: string, peer: string, answers: string}} EtcdMember
 * @typedef {{name: string, partitions: number, noLog: boolean, kafka?: boolean, daemons: number[], groups: number, lag: Amount,
 *   command: string}} Topic
 */

/**
 * @typedef {'zookeeper' | 'split' | 'muster' | 'kafka'} Place
 * @typedef {{at: number, problem: string, verdict: string, released: boolean, remarks: {text: string, grave: boolean}[],
 *   totals: Record<Place, {groups: number, idle: number, blocked: number}>, omitted: number, command: string, takeIdle: string}} Estate
 * @typedef {{id: string, name: string, at: Place, idle: boolean, sides: [Side, Side, Side], clients: string[], phase: string, lastCommit: number,
 *   lag: Amount, blockedBy: {kind: string, what: string, do: string}[], next: string, command: string,
 *   moves: {at: number, result: 'intact' | 'gap' | 'unknown', summary: string}[]}} Placed
 * @typedef {{path: string, at: Place, topology: string, topics: string, partitions: number, lastCommit: number, next: string}} Spout
 * @typedef {{members: Amount, hosts: string[], unregistered: boolean}} Side
 */

export {};
