"""A node is a replica or a follower. This package chooses the role, changes it, and has the sockets between both."""
