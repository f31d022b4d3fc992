/** The pub/sub commands: PUBLISH, SUBSCRIBE, their pattern and sharded variants, and PUBSUB. */
import { upper, wrongNumber } from '../protocol/arguments.js';
import {
  CommandError,
  type CommandContext,
  type NodeCommand,
  type NodeHandler,
} from '../command.js';
import type { Audience } from '../pubsub/broker.js';
import { array, bulk, integer, type Reply } from '../protocol/reply.js';
import { literalPrefix } from '../protocol/glob.js';
import { checkPattern, globOf } from './support/scan-options.js';
import { createCommandBuilder, none, type CommandOptions } from './support/command-builder.js';

const define = createCommandBuilder('pubsub');

function createSubscribeHandler(audience: Audience): NodeHandler {
  return (names, { caller }) => {
    if (audience === 'pattern') names.forEach(checkPattern);
    return {
      kind: 'several',
      replies: names.map((name) => caller.listening.begin(audience, name)),
    };
  };
}

function createUnsubscribeHandler(audience: Audience): NodeHandler {
  return (names, { caller }) => ({
    kind: 'several',
    replies: caller.listening.end(audience, names),
  });
}

function pubsub([action, ...names]: readonly Buffer[], { messages }: CommandContext): Reply {
  const name = upper(action);
  const audience = name.startsWith('SHARD') ? 'shard' : 'channel';
  switch (name) {
    case 'CHANNELS':
    case 'SHARDCHANNELS': {
      if (names.length > 1) throw wrongNumber(`pubsub|${name.toLowerCase()}`);
      const glob = globOf(names[0] ?? Buffer.from('*'));
      return array(
        messages
          .namesOf(audience)
          .filter((each) => glob.matches(each))
          .map(bulk),
      );
    }
    case 'NUMSUB':
    case 'SHARDNUMSUB':
      return array(
        names.flatMap((each) => [bulk(each), integer(messages.countOf(audience, each))]),
      );
    case 'NUMPAT':
      return integer(messages.namesOf('pattern').length);
    default:
      throw new CommandError(
        `ERR unknown subcommand '${action?.toString('latin1').slice(0, 128) ?? ''}'. Try PUBSUB CHANNELS, NUMSUB or NUMPAT.`,
      );
  }
}

/** Returns prefixes that cover the channels which a PUBSUB subcommand can reveal. The empty prefix covers all channels. */
function findPubSubPrefixes([subcommand, ...names]: readonly Buffer[]): readonly Uint8Array[] {
  const name = subcommand?.toString('latin1').toLowerCase() ?? '';
  if (name.endsWith('numsub')) return names;
  return name.endsWith('channels') && names.length > 0 ? names.map(literalPrefix) : [none];
}

const publish: NodeHandler = ([channel = none, payload = none], { messages }) =>
  integer(messages.publish({ channel, payload, isSharded: false }));

const spublish: NodeHandler = ([channel = none, payload = none], { messages }) =>
  integer(messages.publish({ channel, payload, isSharded: true }));

const unsubscribeOptions: CommandOptions<NodeCommand> = {
  flags: [],
  permission: 'user',
  forbiddenInScripts: true,
  allowedWhileSubscribed: true,
};
const subscribeOptions: CommandOptions<NodeCommand> = {
  ...unsubscribeOptions,
  permission: 'readPrefix',
  findPrefixes: (channels) => channels,
};

export const pubSubCommands: readonly NodeCommand[] = [
  define.node('subscribe', -2, createSubscribeHandler('channel'), subscribeOptions),
  define.node('psubscribe', -2, createSubscribeHandler('pattern'), {
    ...subscribeOptions,
    findPrefixes: (patterns) => patterns.map(literalPrefix),
  }),
  define.node('ssubscribe', -2, createSubscribeHandler('shard'), subscribeOptions),
  define.node('unsubscribe', -1, createUnsubscribeHandler('channel'), unsubscribeOptions),
  define.node('punsubscribe', -1, createUnsubscribeHandler('pattern'), unsubscribeOptions),
  define.node('sunsubscribe', -1, createUnsubscribeHandler('shard'), unsubscribeOptions),
  define.node('publish', 3, publish, { permission: 'publish', publishes: true }),
  define.node('spublish', 3, spublish, { permission: 'publish', publishes: true }),
  define.node('pubsub', -2, pubsub, { permission: 'readPrefix', findPrefixes: findPubSubPrefixes }),
];
