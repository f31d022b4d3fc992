/** Maps the statistics of the engine, the transport and the replicas to the names and help texts of metrics. */

export const engineGauges: readonly (readonly [property: string, name: string, help: string])[] = [
  ['total-sst-files-size', 'files_bytes', 'total size of the SST files'],
  ['cur-size-all-mem-tables', 'memtables_bytes', 'total size of the memtables'],
  ['num-immutable-mem-table', 'immutable_memtables', 'memtables that wait to be flushed'],
  ['block-cache-usage', 'block_cache_bytes', 'memory in use by the block cache'],
  ['block-cache-capacity', 'block_cache_capacity_bytes', 'capacity of the block cache'],
  [
    'estimate-table-readers-mem',
    'table_readers_bytes',
    'memory of indexes and filters outside the block cache',
  ],
  ['estimate-num-keys', 'keys', 'estimated number of keys, including internal records'],
  ['compaction-pending', 'compaction_pending', '1 while a compaction is pending, otherwise 0'],
  [
    'estimate-pending-compaction-bytes',
    'compaction_pending_bytes',
    'estimated size of the compaction backlog',
  ],
  ['num-running-compactions', 'compactions_running', 'compactions in progress'],
  ['reader-threads', 'reader_threads', 'threads that prefetch reads because the disk is slow'],
  [
    'thread-start-failures',
    'thread_start_failures',
    'worker threads that could not start, so that the event loop did their work',
  ],
  [
    'sample-file-failures',
    'sample_file_failures',
    'failed reads and writes of the file tombstone-samples, which speeds up reads across deleted keys',
  ],
  ['num-running-flushes', 'flushes_running', 'memtable flushes in progress'],
  ['is-write-stopped', 'write_stopped', '1 while writes are stopped, otherwise 0'],
  [
    'actual-delayed-write-rate',
    'delayed_write_rate_bytes',
    'write rate limit during a write stall, in bytes per second; 0 without a stall',
  ],
  [
    'background-errors',
    'background_errors',
    'number of errors in background flushes and compactions',
  ],
];

export const transportCounters: readonly (readonly [
  property: string,
  name: string,
  help: string,
])[] = [
  ['framesOut', 'frames_sent_total', 'Frames sent to other nodes'],
  ['framesIn', 'frames_received_total', 'Frames received from other nodes'],
  ['messagesOut', 'messages_sent_total', 'Raft messages sent to other nodes'],
  ['messagesIn', 'messages_received_total', 'Raft messages received from other nodes'],
  [
    'messagesDropped',
    'messages_dropped_total',
    'Raft messages that the transport dropped instead of sending',
  ],
  ['bytesOut', 'sent_bytes_total', 'Bytes sent to other nodes'],
  ['bytesIn', 'received_bytes_total', 'Bytes received from other nodes'],
  ['malformed', 'malformed_frames_total', 'Malformed frames received from other nodes'],
];

export const shardCounters: readonly (readonly [stat: string, name: string, help: string])[] = [
  ['proposals', 'proposals_started_total', 'Proposals that this replica appended to its Raft log'],
  ['reads', 'reads_total', 'Reads on this replica that requested a read index'],
  [
    'readRounds',
    'read_rounds_total',
    'Read index confirmation rounds; reads divided by rounds is the mean batch size',
  ],
  ['snapshotsSent', 'snapshots_sent_total', 'Snapshots that this replica offered to followers'],
  ['snapshotsInstalled', 'snapshots_received_total', 'Snapshots that this replica installed'],
  ['appliedEntries', 'applied_entries_total', 'Log entries that this replica applied'],
  ['persistBatches', 'persist_batches_total', 'Batches that this replica wrote to the Raft log'],
];

export const proposalOutcomes: readonly (readonly [figure: string, outcome: string])[] = [
  ['proposalsApplied', 'applied'],
  ['proposalsRefused', 'refused'],
  ['proposalsOverwritten', 'overwritten'],
  ['proposalsUnknown', 'unknown'],
];
