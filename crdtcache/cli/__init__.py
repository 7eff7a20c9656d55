"""The `crdtcache` command: its subcommands, and the replica process of a host.

commands         the subcommands and their arguments
asking           what the commands that ask a running node share; `crdtcache.admin.commands` answers them
output           the answers as lines for people
host_lines       the head of `status` and `top`
settings_table   the table of `status --settings`
changes          `set`, `del`, `clear` and `forget`
backup           `backup` and `restore`; `crdtcache.storage.backup` copies the files
backup_source    finds the running node of a folder, and has it save before a backup
init             `init`: the URL of each region
recipes          the files that `init` prints for Kubernetes, Compose and systemd
serve            `serve`: a node as a process of its own
serve_host       `serve` as the replica of its host
replica          the replica process that the workers of a host start
worker_reports   what such a process tells its workers
"""
