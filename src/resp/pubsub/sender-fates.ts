/**
 * What has become of the nodes that no longer relay messages to this one. Nodes gossip about the silent
 * ones. For example, if node 3 hangs while node 1 publishes and crashes, it learns of that from node 2.
 */
import type { SilentSender } from '../../../proto/messages.js';

/** The nodes notice the same silence within this time of each other. */
const noticeSpreadMs = 2000;

type Fate =
  { readonly kind: 'stopped' } | { readonly kind: 'silent'; readonly noticedAtMs: number };

export class SenderFates {
  private readonly fatesByNode = new Map<number, Fate>();

  /** Called when a node shows that it runs, or when its removal outdates what is known of it. */
  forget(node: number): void {
    this.fatesByNode.delete(node);
  }

  /** Called when a node has said that it stops, and that this one has all its messages. */
  markStopped(node: number): void {
    this.fatesByNode.set(node, { kind: 'stopped' });
  }

  hasStopped(node: number): boolean {
    return this.fatesByNode.get(node)?.kind === 'stopped';
  }

  /** Records that a node has fallen silent while it was publishing. Returns false if that is no news. */
  markSilent(node: number, noticedAtMs: number): boolean {
    const fate = this.fatesByNode.get(node);
    if (fate?.kind === 'silent' && noticedAtMs <= fate.noticedAtMs + noticeSpreadMs) return false;
    this.fatesByNode.set(node, { kind: 'silent', noticedAtMs });
    return true;
  }

  /** Omits a silence that the other nodes may be about to notice themselves. */
  listSilent(nowMs: number): SilentSender[] {
    return [...this.fatesByNode].flatMap(([nodeId, fate]) => {
      const noticedAgoMs = fate.kind === 'silent' ? Math.floor(nowMs - fate.noticedAtMs) : 0;
      return noticedAgoMs < noticeSpreadMs ? [] : [{ nodeId, noticedAgoMs }];
    });
  }
}
