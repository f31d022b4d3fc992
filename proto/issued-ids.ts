/**
 * The JSON in `ChangeClusterReply.issued`: the ids that a cluster command allocated. A repeated
 * command returns the ids from its first execution.
 */
export interface IssuedIds {
  readonly node?: number;
  readonly shard?: number;
  readonly replica?: number;
  readonly operation?: number;
  readonly migrations?: readonly number[];
  readonly pin?: number;
}
