// @ts-check
// A leader that runs a release before 1.8 sends no codes. Only this module may decide by a server's text.

/** @type {(problem: {kind: string, server?: string, text?: string}) => string | undefined} */
export const inferCause = ({ kind, server, text = '' }) => {
  if (kind === 'disk' && text.includes('qserver backup')) return 'files_removed';
  if (kind === 'follower' && server && text.startsWith(`${server}: `)) return 'faulty';
  return undefined;
};

/** @type {(text: string) => string | undefined} */
export const inferPermission = text => /no right to (\w+)/.exec(text)?.[1];
