/**
 * The channels and patterns to which client libraries subscribe on a sentinel. These subscriptions
 * need only a login. In return they receive no published messages, so that a user can neither read
 * another user's channel through them nor send other clients to a false master.
 */

export const switchMasterChannel = '+switch-master';

const sentinelTopics = {
  channel: new Set([switchMasterChannel, '+slave-reconf-done', '+replica-reconf-done']),
  // node-redis does not connect unless it may subscribe to these patterns.
  pattern: new Set([
    switchMasterChannel,
    'switch-master',
    '[-+]sdown',
    '[-+]odown',
    '+slave',
    '+sentinel',
    '+slave-reconf-done',
  ]),
  shard: new Set<string>(),
};

export function isSentinelTopic(kind: keyof typeof sentinelTopics, name: Buffer): boolean {
  return sentinelTopics[kind].has(name.toString('latin1'));
}
