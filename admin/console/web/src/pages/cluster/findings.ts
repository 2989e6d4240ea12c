// Joins the findings that differ only in their subject and their node, such as one setting on each node.

import type { Finding } from "../../api";

export interface Joined {
  urgency: Finding["urgency"];
  subjects: string[];
  means: string;
  /** A step has several texts if its figures differ between the nodes. */
  steps: { texts: string[]; commands: string[] }[];
}

export function joinFindings(findings: Finding[]): Joined[] {
  const groups = new Map<string, [Finding, ...Finding[]]>();
  for (const [index, finding] of findings.entries()) {
    const texts = [withoutNode(finding.means), ...finding.mend.map(({ say }) => withoutFigures(say))];
    // The steps of a recovery must name their node.
    const key = finding.urgency === "now" ? String(index) : JSON.stringify([finding.urgency, texts]);
    groups.set(key, [...(groups.get(key) ?? []), finding]);
  }
  return Array.from(groups.values(), join);
}

const withoutNode = (text: string): string => text.replace(/\b([Nn]ode[ -])\d+\b/g, "$1N");
const withoutFigures = (text: string): string => text.replace(/\d[\d.]*( (\wi)?B\b)?/g, "N");

function join(group: [Finding, ...Finding[]]): Joined {
  const [{ urgency, mend }] = group;
  const distinct = (textOf: (finding: Finding) => string | null | undefined) => [
    ...new Set(group.flatMap((finding) => textOf(finding) ?? [])),
  ];
  const steps = mend.map((_, index) => ({
    texts: merged(distinct((finding) => finding.mend[index]?.say)),
    commands: distinct((finding) => finding.mend[index]?.command),
  }));
  const [means = ""] = merged(distinct((finding) => finding.means));
  return { urgency, subjects: distinct(({ what }) => what), means, steps };
}

/** One text about "node N", if these differ only in their node. */
function merged(texts: string[]): string[] {
  const general = [...new Set(texts.map(withoutNode))];
  return texts.length > 1 && general.length === 1 ? general : texts;
}
