/** Counts what the shards of this process do as coordinators of transactions over several slots. */
export const transactionCounts = {
  rounds: 0,
  heavy_rounds: 0,
  jobs: 0,
  attempts: 0,
  conflicts: 0,
  wounds: 0,
  local_keys: 0,
  local_queries: 0,
  unconfirmed_rounds: 0,
};

/** Describes each count, which is exported as the metric `transaction_NAME_total`. */
export const transactionCountHelp: readonly (readonly [keyof typeof transactionCounts, string])[] =
  [
    ['rounds', 'Attempts to commit a batch of transactions that this node coordinates'],
    ['heavy_rounds', 'Rounds that ran one large or slow transaction apart from the others'],
    ['jobs', 'Transactions that all rounds have completed'],
    ['attempts', 'Transactions in those rounds, counted again for each repetition'],
    ['conflicts', 'Rounds that were repeated because their reads were no longer valid'],
    ['wounds', 'Rounds that were repeated because an older round took one of their slots'],
    ['local_keys', 'Undeclared keys that rounds have read from a replica on this node'],
    ['local_queries', 'Reads of collection elements that rounds have made from such a replica'],
    [
      'unconfirmed_rounds',
      'Rounds that were repeated because the leaders had not confirmed their local reads',
    ],
  ];
