"""The values on disk: a `log` that consists of `segment_file`s and a `value_index`.

`value_keeper` writes to it, `value_cleaner` frees it, and `reader_thread` reads evicted values.
`bulk_reader` reads the values for a start, `disk_watch` reports losses, `warm_up` fills a new disk from its region, and
`old_values` reads the files of 0.7.0.
"""
