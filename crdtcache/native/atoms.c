/* Decimals, dates, times and UUIDs as the payloads of extensions: `crdtcache.values.value_types`. */
#include "format.h"
#include <datetime.h>

#define DATE_BYTES 4
#define TIME_BYTES 8
#define UUID_BYTES 16

static const uint8_t UTC_ZONE[9] = {'f'}; /* a fixed offset of 0 */

int atoms_load(void)
{
    PyDateTime_IMPORT;
    return PyDateTimeAPI != NULL ? 0 : -1;
}

static int32_t get_int(const uint8_t *bytes)
{
    return (int32_t)((uint32_t)bytes[0] << 24 | bytes[1] << 16 | bytes[2] << 8 | bytes[3]);
}

static uint8_t *put_int(uint8_t *next, uint32_t number, int size)
{
    while (size--)
        *next++ = (uint8_t)(number >> 8 * size);
    return next;
}

static void remember(Zone *zone, PyObject *tzinfo, PyObject *bytes)
{
    Zone former = *zone;
    *zone = (Zone){Py_NewRef(tzinfo), Py_NewRef(bytes)};
    Py_XDECREF(former.tzinfo);
    Py_XDECREF(former.bytes);
}

/* -- reading ------------------------------------------------------------------------------------------------------ */

/* Borrowed. NULL for a zone that Python must look up. */
static PyObject *known_zone(const Zone *zone, const uint8_t *bytes, Py_ssize_t size)
{
    if (size == 0)
        return Py_None;
    if (size == sizeof UTC_ZONE && memcmp(bytes, UTC_ZONE, size) == 0)
        return PyDateTime_TimeZone_UTC;
    bool is_last = zone->bytes != NULL && PyBytes_GET_SIZE(zone->bytes) == size
                   && memcmp(PyBytes_AS_STRING(zone->bytes), bytes, size) == 0;
    return is_last ? zone->tzinfo : NULL;
}

static PyObject *read_in_python(Format *format, int code, const uint8_t *payload, Py_ssize_t size)
{
    PyObject *value = PyBytes_FromStringAndSize((const char *)payload, size);
    if (value != NULL)
        Py_SETREF(value, call_reader(format, code, value));
    return value;
}

static PyObject *read_datetime(Format *format, Zone *zone, const uint8_t *date, Py_ssize_t size)
{
    const uint8_t *time = date + DATE_BYTES, *rest = time + TIME_BYTES;
    Py_ssize_t zone_size = size - DATE_BYTES - TIME_BYTES;
    PyObject *tzinfo = known_zone(zone, rest, zone_size);
    if (tzinfo != NULL)
        return PyDateTimeAPI->DateTime_FromDateAndTimeAndFold(date[0] << 8 | date[1], date[2], date[3], time[0], time[1],
                                                              time[2], get_int(time + 3), tzinfo, time[7],
                                                              PyDateTimeAPI->DateTimeType);
    PyObject *value = read_in_python(format, DATETIME_ATOM, date, size);
    if (value == NULL || !PyDateTime_Check(value))
        return value;
    PyObject *bytes = PyBytes_FromStringAndSize((const char *)rest, zone_size);
    if (bytes == NULL)
        Py_CLEAR(value);
    else
        remember(zone, PyDateTime_DATE_GET_TZINFO(value), bytes);
    Py_XDECREF(bytes);
    return value;
}

static PyObject *read_uuid(Format *format, const uint8_t *payload)
{
    PyObject *number = PyLong_FromUnsignedNativeBytes(payload, UUID_BYTES, Py_ASNATIVEBYTES_BIG_ENDIAN);
    PyObject *uuid = number != NULL ? format->uuid->tp_alloc(format->uuid, 0) : NULL;
    if (uuid != NULL && !(set_slot(format->uuid_int, uuid, number)
                          && set_slot(format->uuid_is_safe, uuid, format->unknown_safety)))
        Py_CLEAR(uuid);
    Py_XDECREF(number);
    return uuid;
}

PyObject *atom_read(Format *format, Zone *zone, int code, const uint8_t *payload, Py_ssize_t size)
{
    if (!format->has_atoms)
        return read_in_python(format, code, payload, size);
    if (code == DATETIME_ATOM && size >= DATE_BYTES + TIME_BYTES)
        return read_datetime(format, zone, payload, size);
    if (code == UUID_ATOM && size == UUID_BYTES)
        return read_uuid(format, payload);
    if (code == DATE_ATOM && size == DATE_BYTES)
        return PyDate_FromDate(payload[0] << 8 | payload[1], payload[2], payload[3]);
    if (code == TIME_ATOM && size == TIME_BYTES)
        return PyTime_FromTimeAndFold(payload[0], payload[1], payload[2], get_int(payload + 3), payload[7]);
    if (code == TIMEDELTA_ATOM && size == 12 && (uint32_t)get_int(payload + 4) < 86400
        && (uint32_t)get_int(payload + 8) < 1000000) /* else the constructor could overflow */
        return PyDelta_FromDSU(get_int(payload), get_int(payload + 4), get_int(payload + 8));
    PyObject *value = code == DECIMAL_ATOM ? short_ascii(payload, size) : NULL;
    if (value == NULL)
        return PyErr_Occurred() ? NULL : read_in_python(format, code, payload, size);
    Py_SETREF(value, PyTuple_Pack(1, value));
    if (value != NULL) /* `Decimal` has no `__init__` */
        Py_SETREF(value, format->decimal->tp_new(format->decimal, value, NULL));
    return value;
}

/* -- writing: each function returns the end of what it has written, or NULL --------------------------------------- */

static uint8_t *put_bytes(uint8_t *next, const void *bytes, Py_ssize_t size)
{
    return size <= LONGEST_ATOM - DATE_BYTES - TIME_BYTES ? (uint8_t *)memcpy(next, bytes, size) + size : NULL;
}

static uint8_t *put_date(uint8_t *next, PyObject *date)
{
    return put_int(next, PyDateTime_GET_YEAR(date) << 16 | PyDateTime_GET_MONTH(date) << 8 | PyDateTime_GET_DAY(date), 4);
}

static uint8_t *put_time(uint8_t *next, int hour, int minute, int second, int microsecond, int fold)
{
    return put_int(put_int(put_int(next, hour << 16 | minute << 8 | second, 3), microsecond, 4), fold, 1);
}

static uint8_t *put_zone(Format *format, Zone *zone, uint8_t *next, PyObject *tzinfo)
{
    if (tzinfo == Py_None)
        return next;
    if (tzinfo == PyDateTime_TimeZone_UTC)
        return put_bytes(next, UTC_ZONE, sizeof UTC_ZONE);
    if (tzinfo != zone->tzinfo) {
        PyObject *bytes = PyObject_CallOneArg(format->zone_bytes, tzinfo);
        if (bytes == NULL)
            return NULL;
        remember(zone, tzinfo, bytes);
        Py_DECREF(bytes);
    }
    PyObject *bytes = zone->bytes;
    return PyBytes_Check(bytes) ? put_bytes(next, PyBytes_AS_STRING(bytes), PyBytes_GET_SIZE(bytes)) : NULL;
}

static uint8_t *put_uuid(Format *format, uint8_t *next, PyObject *uuid)
{
    PyObject *number = get_slot(format->uuid_int, uuid);
    bool fits = number != NULL && PyLong_Check(number);
    int flags = Py_ASNATIVEBYTES_BIG_ENDIAN | Py_ASNATIVEBYTES_UNSIGNED_BUFFER | Py_ASNATIVEBYTES_REJECT_NEGATIVE;
    fits = fits && (size_t)PyLong_AsNativeBytes(number, next, UUID_BYTES, flags) <= UUID_BYTES;
    Py_XDECREF(number);
    if (!fits)
        PyErr_Clear(); /* no Python code has run, so the error is about the number */
    return fits ? next + UUID_BYTES : NULL;
}

static uint8_t *put_decimal(uint8_t *next, PyObject *decimal)
{
    PyObject *text = PyObject_Str(decimal);
    next = text != NULL && PyUnicode_IS_ASCII(text) ? put_bytes(next, PyUnicode_DATA(text), PyUnicode_GET_LENGTH(text)) : NULL;
    Py_XDECREF(text);
    return next;
}

int atom_write(Format *format, Zone *zone, PyObject *value, uint8_t payload[LONGEST_ATOM], Py_ssize_t *size)
{
    uint8_t *end = NULL;
    int code = 0;
    if (!format->has_atoms)
        return 0;
    if (PyDateTime_CheckExact(value)) {
        code = DATETIME_ATOM;
        end = put_time(put_date(payload, value), PyDateTime_DATE_GET_HOUR(value), PyDateTime_DATE_GET_MINUTE(value),
                       PyDateTime_DATE_GET_SECOND(value), PyDateTime_DATE_GET_MICROSECOND(value),
                       PyDateTime_DATE_GET_FOLD(value));
        end = put_zone(format, zone, end, PyDateTime_DATE_GET_TZINFO(value));
    } else if (Py_IS_TYPE(value, format->uuid)) {
        code = UUID_ATOM;
        end = put_uuid(format, payload, value);
    } else if (Py_IS_TYPE(value, format->decimal)) {
        code = DECIMAL_ATOM;
        end = put_decimal(payload, value);
    } else if (PyDate_CheckExact(value)) {
        code = DATE_ATOM;
        end = put_date(payload, value);
    } else if (PyTime_CheckExact(value) && PyDateTime_TIME_GET_TZINFO(value) == Py_None) {
        code = TIME_ATOM;
        end = put_time(payload, PyDateTime_TIME_GET_HOUR(value), PyDateTime_TIME_GET_MINUTE(value),
                       PyDateTime_TIME_GET_SECOND(value), PyDateTime_TIME_GET_MICROSECOND(value),
                       PyDateTime_TIME_GET_FOLD(value));
    } else if (PyDelta_CheckExact(value)) {
        code = TIMEDELTA_ATOM;
        end = put_int(payload, PyDateTime_DELTA_GET_DAYS(value), 4);
        end = put_int(put_int(end, PyDateTime_DELTA_GET_SECONDS(value), 4), PyDateTime_DELTA_GET_MICROSECONDS(value), 4);
    }
    if (end == NULL)
        return PyErr_Occurred() ? -1 : 0;
    *size = end - payload;
    return code;
}
