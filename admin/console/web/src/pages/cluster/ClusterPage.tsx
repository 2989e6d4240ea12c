// The cluster: the doctor's verdict and findings first, then zones, nodes and Raft groups.

import type { Cluster, Diagnosis, Finding, RaftGroup } from "../../api";
import { bytes, counted, number, visible } from "../../format";
import { usePoll } from "../../poll";
import { Command } from "../../ui/Command";
import { Loaded } from "../../ui/Loaded";
import { Badge, Notice, Page, Panel, Stat, type Tone } from "../../ui/Page";
import { paged, Table } from "../../ui/Table";
import { joinFindings } from "./findings";
import { isPresent, Zones } from "./Zones";

const URGENCY: Record<Finding["urgency"], { tone: Tone; label: string; verdict: string }> = {
  now: { tone: "bad", label: "Now", verdict: "Failing" },
  soon: { tone: "warn", label: "Soon", verdict: "At risk" },
  note: { tone: "neutral", label: "Note", verdict: "Healthy" },
};

export function ClusterPage() {
  const cluster = usePoll("cluster", {}, 2_000);
  const doctor = usePoll("cluster/doctor", {}, 4_000);
  const checks = usePoll("cluster/stop-checks", {}, 4_000);
  const id = cluster.data && <code class="muted">{cluster.data.cluster_id}</code>;
  return (
    <Page title="Cluster" actions={id}>
      <Loaded from={cluster}>
        {(status) => (
          <>
            <Summary cluster={status} diagnosis={doctor.isOld || cluster.isOld ? undefined : doctor.data} />
            {!cluster.isOld && <Loaded from={doctor}>{(diagnosis) => <Findings diagnosis={diagnosis} />}</Loaded>}
            <Zones cluster={status} checks={cluster.isOld ? { at: 0, isOld: true } : checks} />
            <Groups cluster={status} />
          </>
        )}
      </Loaded>
    </Page>
  );
}

function Summary({ cluster, diagnosis }: { cluster: Cluster; diagnosis?: Diagnosis }) {
  const nodes = cluster.nodes.filter(isPresent);
  const up = nodes.filter((node) => node.live).length;
  const working = cluster.groups.filter((group) => !trouble(group, cluster)).length;
  const problems = diagnosis?.findings.filter((finding) => finding.urgency !== "note") ?? [];
  const worst = URGENCY[problems[0]?.urgency ?? "note"];
  return (
    <div class="stats">
      <Stat
        label="Health"
        value={diagnosis ? worst.verdict : "Unknown"}
        tone={diagnosis && (diagnosis.well ? "good" : worst.tone)}
        detail={diagnosis && (diagnosis.well ? tolerance(diagnosis) : counted(problems.length, "problem"))}
      />
      <Stat
        label="Nodes up"
        value={`${up} of ${nodes.length}`}
        tone={up < nodes.length ? "bad" : undefined}
        detail={`in ${counted(new Set(nodes.map((node) => node.zone)).size, "zone")}`}
      />
      <Stat
        label="Raft groups working"
        value={`${working} of ${cluster.groups.length}`}
        tone={working < cluster.groups.length ? "bad" : undefined}
        detail={`${bytes(cluster.groups.reduce((sum, group) => sum + group.log_bytes, 0))} of logs per copy`}
      />
      <Stat
        label="Streams"
        value={number(cluster.streams)}
        detail={<a href="/streams">{cluster.streams ? counted(cluster.open_shards, "open shard") : "Create one"}</a>}
      />
    </div>
  );
}

function tolerance({ nodes_that_may_fail: spare }: Diagnosis): string {
  return spare === 0 ? "each record has one copy" : `any ${spare === 1 ? "one node" : `${spare} nodes`} may fail`;
}

function Findings({ diagnosis }: { diagnosis: Diagnosis }) {
  if (diagnosis.findings.length === 0) {
    return (
      <Notice tone="good">The doctor finds nothing wrong with replicas, disks, clocks, settings or pipelines.</Notice>
    );
  }
  return (
    <Panel title="Findings">
      {joinFindings(diagnosis.findings).map((finding, index) => (
        <article key={index} class="finding">
          <Badge tone={URGENCY[finding.urgency].tone}>{URGENCY[finding.urgency].label}</Badge>
          <div>
            {finding.subjects.map((what) => (
              <h3 key={what}>{visible(what)}</h3>
            ))}
            <p>{visible(finding.means)}</p>
            {finding.subjects.length > 1 && <p class="muted">Take all steps for one of these before the next.</p>}
            <ol>
              {finding.steps.map(({ texts, commands }, step) => (
                <li key={step}>
                  {texts.map((text) => (
                    <div key={text}>{visible(text)}</div>
                  ))}
                  {commands.map((command) => (
                    <Command key={command} line={visible(command)} />
                  ))}
                </li>
              ))}
            </ol>
          </div>
        </article>
      ))}
    </Panel>
  );
}

/** Why a Raft group can't serve. A leader keeps its title after it has lost its followers. */
function trouble({ leader_node, replicas }: RaftGroup, { nodes }: Cluster): string | undefined {
  const voters = replicas.filter(({ voter }) => voter);
  const isUp = (id: number) => nodes.some((node) => node.node === id && (node.live || node.live_to_peers));
  if (2 * voters.filter(({ node }) => isUp(node)).length <= voters.length) return "no quorum";
  return leader_node === 0 ? "no leader" : undefined;
}

function Groups({ cluster }: { cluster: Cluster }) {
  const groups = cluster.groups.map((group) => ({ ...group, trouble: trouble(group, cluster) }));
  const [shown, pager] = paged(
    groups.sort((a, b) => Number(!a.trouble) - Number(!b.trouble)),
    25,
  );
  return (
    <Panel title="Raft groups">
      <Table label="Raft groups" columns={["Group", "Leader", "Followers", "#Term", "#Shards", "#Log"]}>
        {shown.map((group) => (
          <tr key={group.group}>
            <td>{group.group === 0 ? "0 (catalog)" : group.group}</td>
            <td>{group.trouble ? <Badge tone="bad">{group.trouble}</Badge> : `node ${group.leader_node}`}</td>
            <td>
              <Followers group={group} />
            </td>
            <td class="number">{number(group.term)}</td>
            <td class="number">{number(group.shards)}</td>
            <td class="number">{bytes(group.log_bytes)}</td>
          </tr>
        ))}
      </Table>
      {pager}
    </Panel>
  );
}

function Followers({ group }: { group: RaftGroup }) {
  const followers = group.replicas.filter((replica) => replica.node !== group.leader_node);
  return (
    <span class="chips unwrapped">
      {followers.map(({ node, lag, voter }) => (
        <span key={node} class={lag === null ? "chip warn" : "chip"}>
          node {node}
          {!voter && " (learner)"}
          {lag === null ? ": lag unknown" : lag > 0 && `: ${number(lag)} behind`}
        </span>
      ))}
    </span>
  );
}
