/** PUBLISH and SUBSCRIBE with their relatives. */
import { upper, wrongNumber } from '../arguments.js';
import { CommandError, noKeys, type CommandContext, type NodeCommand } from '../command.js';
import type { Audience } from '../messages/messages.js';
import { array, bulk, integer, type Reply } from '../reply.js';
import { checkPattern, globOf } from './scan-options.js';

const subscribe = (name: string, audience: Audience): readonly NodeCommand[] => [
  {
    ...{ name: `${name}subscribe`, arity: -2, flags: [], keys: noKeys },
    run: (names, { caller }) => {
      if (audience === 'pattern') names.forEach(checkPattern);
      return {
        kind: 'several',
        replies: names.map((each) => caller.listening.begin(audience, each)),
      };
    },
  },
  {
    ...{ name: `${name}unsubscribe`, arity: -1, flags: [], keys: noKeys },
    run: (names, { caller }) => ({
      kind: 'several',
      replies: caller.listening.end(audience, names),
    }),
  },
];

const publish = (name: string, isSharded: boolean): NodeCommand => ({
  ...{ name, arity: 3, flags: ['fast'], keys: noKeys, publishes: true },
  run: ([channel = none, payload = none], { messages }) =>
    integer(messages.publish({ channel, payload, isSharded })),
});

const none = Buffer.alloc(0);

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

export const messageCommands: readonly NodeCommand[] = [
  ...subscribe('', 'channel'),
  ...subscribe('p', 'pattern'),
  ...subscribe('s', 'shard'),
  publish('publish', false),
  publish('spublish', true),
  { name: 'pubsub', arity: -2, flags: ['fast'], keys: noKeys, run: pubsub },
];
