// The nodes by zone: state, disk, leaderships, links, and whether each can be stopped.

import type { Cluster, ClusterNode, StopCheck } from "../../api";
import { bytes, counted, duration, sentence, visible } from "../../format";
import type { Polled } from "../../poll";
import { Badge, Facts, Meter, Panel } from "../../ui/Page";

type Checks = Polled<StopCheck[]>;

export const isPresent = (node: ClusterNode) => node.live || !["removed", "replaced"].includes(node.standing);

export function Zones({ cluster, checks }: { cluster: Cluster; checks: Checks }) {
  const nodes = cluster.nodes.filter(isPresent);
  const zones = [...new Set(nodes.map((node) => node.zone))].sort();
  return (
    <div class="zones">
      {zones.map((zone) => {
        const members = nodes.filter((node) => node.zone === zone);
        const wholeZone = members.length > 1 && <Stoppable checks={checks} is={(check) => check.zone === zone} />;
        return (
          <Panel key={zone} title={`Zone ${visible(zone)}`} aside={wholeZone}>
            {members.map((node) => (
              <NodeCard key={node.node} node={node} cluster={cluster} checks={checks} />
            ))}
          </Panel>
        );
      })}
    </div>
  );
}

function NodeCard({ node, cluster, checks }: { node: ClusterNode; cluster: Cluster; checks: Checks }) {
  const leads = cluster.groups.filter((group) => group.leader_node === node.node).length;
  const peers = cluster.nodes.filter(isPresent).map((peer) => peer.node);
  const links = cluster.links.filter(({ from, to }) => from === node.node && peers.includes(to));
  return (
    <article class="node" aria-label={`Node ${node.node}`}>
      <div class="panel-head">
        <h3>Node {node.node}</h3>
        <State node={node} />
      </div>
      <Facts
        rows={{
          Address: <code>{node.client_address}</code>,
          Version: [node.version, node.uptime_ms !== null && `up ${duration(node.uptime_ms)}`]
            .filter(Boolean)
            .join(", "),
          Leads: `${leads} of its ${counted(node.groups.length, "Raft group")}`,
          Disk: node.live && <Disk used={node.disk_used_bytes ?? 0} free={node.disk_free_bytes ?? 0} />,
          Links: links.length > 0 && <Links links={links} />,
          Stopping: node.live && <Stoppable checks={checks} is={(check) => check.node === node.node} />,
        }}
      />
      {!node.live && (
        <p class="bad">
          {node.live_to_peers
            ? "The console can't reach this node, but other nodes have heard from it."
            : "Neither the console nor the other nodes get a response from this node."}
        </p>
      )}
    </article>
  );
}

function State({ node }: { node: ClusterNode }) {
  if (!node.live) return <Badge tone="bad">{node.live_to_peers ? "Unreachable" : "Down"}</Badge>;
  if (!node.ready) return <Badge tone="warn">Not ready</Badge>;
  return node.standing === "member" ? <Badge tone="good">Up</Badge> : <Badge tone="warn">{node.standing}</Badge>;
}

function Disk({ used, free }: { used: number; free: number }) {
  if (used + free === 0) return <span class="muted">not measured yet</span>;
  const percent = (100 * used) / (used + free);
  return (
    <>
      <Meter percent={percent} color={percent >= 90 ? "heat-5" : ""} /> {bytes(free)} free
    </>
  );
}

function Links({ links }: { links: Cluster["links"] }) {
  return (
    <span class="chips">
      {links.map(({ to, state }) => (
        <span key={to} class={state === "ok" ? "chip" : "chip bad"}>
          node {to}: {state}
        </span>
      ))}
    </span>
  );
}

/** An old "safe" could make somebody stop the last majority, so only a current check is shown. */
function Stoppable({ checks, is }: { checks: Checks; is: (check: StopCheck) => boolean }) {
  const check = checks.isOld ? undefined : checks.data?.find(is);
  if (!check) return <span class="muted">Unknown. {checks.problem && sentence(checks.problem.message)}</span>;
  if (check.safe) return <Badge tone="good">Safe to stop</Badge>;
  return (
    <details>
      <summary>
        <Badge tone="bad">Not safe to stop</Badge>
      </summary>
      <ul>
        {check.reasons.map((reason) => (
          <li key={reason}>{sentence(reason)}</li>
        ))}
      </ul>
    </details>
  );
}
