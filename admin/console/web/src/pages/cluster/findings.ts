// Joins the findings that differ only in their subject and their node, such as one setting on each node.

import type { Finding } from "../../api";

export interface Joined {
  urgency: Finding["urgency"];
  subjects: string[];
  means: string;
  steps: { say: string; commands: string[] }[];
}

export function joinFindings(findings: Finding[]): Joined[] {
  const groups = new Map<string, [Finding, ...Finding[]]>();
  for (const [index, finding] of findings.entries()) {
    const texts = [finding.means, ...finding.mend.map(({ say }) => say)];
    // The steps of a recovery must name their node.
    const key = finding.urgency === "now" ? String(index) : JSON.stringify([finding.urgency, texts.map(withoutNode)]);
    groups.set(key, [...(groups.get(key) ?? []), finding]);
  }
  return Array.from(groups.values(), join);
}

const withoutNode = (text: string): string => text.replace(/\b([Nn]ode) \d+\b/g, "$1 N");

function join(group: [Finding, ...Finding[]]): Joined {
  const [{ urgency, mend }] = group;
  const distinct = (textOf: (finding: Finding) => string | null | undefined) => [
    ...new Set(group.flatMap((finding) => textOf(finding) ?? [])),
  ];
  const common = ([first = "", ...others]: string[]) => (others.length > 0 ? withoutNode(first) : first);
  const steps = mend.map((_, index) => ({
    say: common(distinct((finding) => finding.mend[index]?.say)),
    commands: distinct((finding) => finding.mend[index]?.command),
  }));
  return { urgency, subjects: distinct(({ what }) => what), means: common(distinct(({ means }) => means)), steps };
}
