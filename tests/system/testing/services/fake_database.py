"""A module that all simulated processes share with the test."""

import time

names = {}
queries = []


def name_of(user):
    queries.append(user)
    time.sleep(0.05)
    return names[user]
