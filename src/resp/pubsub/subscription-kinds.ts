/**
 * The kinds of subscription, for SUBSCRIBE, PSUBSCRIBE and SSUBSCRIBE. Each kind has its own
 * namespace. Nodes send a kind as its index here, so the order is fixed.
 */
export const subscriptionKinds = ['channel', 'pattern', 'shard'] as const;
export type SubscriptionKind = (typeof subscriptionKinds)[number];
