/**
 * The JSON in `ChangeClusterReply.issued`: the ids that the command allocated, or that an earlier
 * identical command did.
 */
export interface IssuedIds {
  readonly node?: number;
  readonly shard?: number;
  readonly replica?: number;
  readonly operation?: number;
  readonly migrations?: readonly number[];
  readonly pin?: number;
}
