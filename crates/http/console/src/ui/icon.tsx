/** The icons of the navigation, as strokes on a grid of 20 by 20. */

const STROKES = {
  overview: "M3 3h6v8H3zM12 3h5v4h-5zM12 10h5v7h-5zM3 14h6v3H3z",
  topics: "M3 5h14M3 10h9M3 15h12",
  groups: "M8 9a3 3 0 1 0 0-6 3 3 0 0 0 0 6M2 17c0-7 12-7 12 0M14 4c2 1 2 4 0 5M16 12q2 2 2 5",
  backlog: "M3 11v6h14v-6M6 13h8M6 9h8M6 5h8",
  connections: "M7 2v4M13 2v4M4 6h12v2A6 6 0 0 1 4 8zM10 14v4",
  find: "M9 15A6 6 0 1 0 9 3a6 6 0 0 0 0 12M13.5 13.5 18 18",
  schemas: "M7 3C3 3 7 10 3 10c4 0 0 7 4 7M13 3c4 0 0 7 4 7-4 0 0 7-4 7",
  "dead-letters": "M2 4h16v12H2zM2 5l8 6 8-6",
  amqp: "M2 10h6M8 10l5-6h5M8 10h10M8 10l5 6h5",
  services: "M3 7h13M13 4l3 3-3 3M17 13H4M7 10l-3 3 3 3",
  mqtt: "M3 17h1M3 11a6 6 0 0 1 6 6M3 5a12 12 0 0 1 12 12",
  notify: "M3 14h14l-2-3V8A5 5 0 0 0 5 8v3zM8 17h4",
  mirrors: "M7 7h10v10H7zM3 13V3h10",
  nodes: "M3 3h14v6H3zM3 11h14v6H3zM6 6h1M6 14h1",
  access: "M4 9h12v8H4zM7 9V6a3 3 0 0 1 6 0v3",
  health: "M2 10h4l2-6 4 12 2-6h4",
};

export function Icon({ name }: { name: keyof typeof STROKES }) {
  return (
    <svg class="icon" viewBox="0 0 20 20" aria-hidden="true">
      <path d={STROKES[name]} />
    </svg>
  );
}
