import { expect } from 'chai';
import { parseTime } from '../../../src/cli/backup/parse-time.js';
import { UsageError } from '../../../src/runtime/command-errors.js';

const spellings: Readonly<Record<string, readonly string[]>> = {
  '2027-01-05T14:03:21.000Z': [
    '2027-01-05T14:03:21Z',
    '2027-01-05t14:03:21z',
    '2027-01-05 16:03:21+02:00',
    '2027-01-05T16:03:21+0200',
    '2027-01-05 16:03:21+02',
    '2027-01-05T16:03:21+02:00:00',
    '2027-01-05 10:33:21 -03:30',
    '2027-01-05 14:03:21 GMT',
    '2027/01/05 14:03:21 UTC',
    'Tue 2027-01-05 14:03:21 UTC',
    '20270105T140321Z',
    '2027-01-05 17:03:21 +0300 +03',
    '2027-01-05 14:03:21 +0000 UTC',
    'Tue Jan  5 14:03:21 UTC 2027',
    'Tue Jan  5 17:03:21 +03 2027',
    'Tue Jan  5 02:03:21 PM UTC 2027',
    'Wed Jan  6 12:03:21 AM +10 2027',
    'Tue Jan  5 12:03:21 PM -02 2027',
    'Tue  5 Jan 14:03:21 GMT 2027',
    'Tue 05 Jan 2027 02:03:21\u202fPM UTC',
    'Tue, 05 Jan 2027 16:03:21 +0200',
    'Tue, 05 Jan 2027 14:03:21 GMT',
    'Tue Jan 5 16:03:21 2027 +0200',
    'Tue Jan 05 2027 16:03:21 GMT+0200 (Eastern European Standard Time)',
    '05/Jan/2027:16:03:21 +0200',
    ' [05/Jan/2027:09:03:21 -0500]\n',
    '1799157801',
    '@1799157801',
  ],
  '2027-01-05T14:03:21.120Z': [
    '2027-01-05T16:03:21,120999999+02:00',
    '2027-01-05 14:03:21.12 UTC',
    '2027-01-05 16:03:21.120999+02',
    '2027-01-05 08:03:21.120999999 -0600 CST m=+0.000012345',
    '@1799157801.12',
    '1799157801.120999999',
    '1799157801120',
    '1799157801120999',
    '1799157801120999999',
  ],
  '2028-02-29T00:00:00.000Z': ['2028-02-29T00:00Z', '2028-02-29 05:45+0545'],
  '2034-03-26T18:28:36.000Z': ['@2027010516'],
};

const refusals: readonly (readonly [RegExp, readonly string[]])[] = [
  [
    /with its zone/,
    [
      '2027-01-05 16:03:21',
      '2027/01/05 16:03:21.5',
      '2027-01-05 04:03 PM',
      'Tue Jan  5 04:03:21 PM 2027',
      '[Tue Jan 05 16:03:21.123456 2027]',
    ],
  ],
  [
    /several meanings/,
    [
      'Tue Jan  5 16:03:21 CST 2027',
      '2027-01-05 16:03:21.123 IST',
      '2027-01-05 16:03 GMT+2',
      '2027-01-05 16:03 UTC+02',
      '2027-01-05 16:03 +0200 UTC',
      '2027-01-05 04:03 +0200 PM',
      '2027-01-05 16:03+020',
    ],
  ],
  [
    /out of range/,
    [
      '2027-02-29T00:00Z',
      '31/Apr/2027:16:03:21 +0200',
      '2027-13-01 00:00Z',
      '2027-01-05 24:00Z',
      '2027-01-05 16:03+25',
      '2027-01-05 16:03 AM UTC',
    ],
  ],
  [/2027-01-05 is not a Mon/, ['Mon Jan  5 14:03:21 UTC 2027']],
  [
    /could be a date without a zone/,
    ['20270105', '2027010516', '202701051603', '20270105160321', '179915780', '@17991578011'],
  ],
  [
    /a date with its year/,
    ['', 'yesterday', '2027-01-05', '01/05/2027 16:03Z', 'Jan  5 16:03:21', '16:03Z'],
  ],
];

describe('the time of --at', () => {
  it('may have any unambiguous spelling that logs and date print', () => {
    for (const [iso, texts] of Object.entries(spellings))
      for (const text of texts) expect(new Date(parseTime(text)).toISOString(), text).to.equal(iso);
  });

  it('D780: is refused with the reason if it is ambiguous or does not exist', () => {
    for (const [reason, texts] of refusals)
      for (const text of texts) expect(() => parseTime(text), text).to.throw(UsageError, reason);
  });
});
